"""One run in two phases: first faults, then everything is repaired and must become calm."""

from __future__ import annotations

import gc
import time
from collections import Counter
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from random import Random

from tests.lab.outcome import Outcome
from tests.lab.ring.bounds import check_installed, delivery, idle, idle_after_loss, idle_safe, views
from tests.lab.ring.faults.key_stores import KeyStores
from tests.lab.ring.faults.manual_membership import Words
from tests.lab.ring.faults.moves import AddressChanges
from tests.lab.ring.faults.nemesis import Nemesis, Traffic
from tests.lab.ring.faults.node_changes import NodeChanges
from tests.lab.ring.faults.setting_changes import SettingChanges
from tests.lab.ring.faults.slow_paths import SlowPaths
from tests.lab.ring.faults.upgrades import Upgrades
from tests.lab.ring.frame_faults import TYPE_AT, Cell
from tests.lab.ring.groups.workload import GroupPlugin
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.deadline import Deadline
from tests.lab.ring.simulator.host import SESSION, SimNode
from tests.lab.ring.simulator.options import Options
from tests.lab.ring.simulator.plugin import Plugin
from tests.lab.ring.trace import Trace
from vsync.ring.ordering.forwarding import unwatched_rest
from vsync.testing.evs_views import Violation
from vsync.wire.frames import DATA, FORWARD

Measured = dict[str, tuple[int, int]]

SECOND = 1_000_000
_LAST = b"the last message"
_SELDOM = 20_000  #: new objects between two collections of the youngest ones


@dataclass(slots=True)
class Result:
    """The outcome of one run. ``cpu`` is in seconds, ``virtual`` in µs."""

    options: Options
    trace: Trace
    violation: Violation | None
    virtual: int
    events: int
    frames: int
    messages: int
    views: int
    faults: int
    cpu: float
    fired: Counter[Cell]  #: faults at one frame (``frame_faults``)
    measured: Measured  #: what ``tests.lab.ring.bounds`` bounds: how much, and its bound
    counted: Counter[str]  #: see ``SimCluster``

    def outcome(self) -> Outcome:
        """Return the part that all simulators have."""
        found = self.violation
        return Outcome(self.options.seed, found.rule if found else "", str(found or ""), self.counted, self.cpu)

    def line(self) -> str:
        """One line for people."""
        verdict = "ok" if self.violation is None else f"VIOLATION {self.violation.rule}"
        return (
            f"seed {self.options.seed}: {verdict}; {self.virtual / SECOND:.1f} s virtual, "
            f"{self.events} events, {self.frames} frames, {self.messages} messages, "
            f"{self.views} views, {self.faults} faults, {self.cpu:.2f} s CPU, trace {self.trace.hash}"
        )


def run(options: Options, plugins: Sequence[Plugin] = (), keep_events: int | None = 4_000) -> Result:
    """Run a seed. A broken rule ends the run and is in the result; no other exception is caught."""
    with seldom_collected():
        return _run(options, plugins, keep_events)


@contextmanager
def seldom_collected() -> Iterator[None]:
    """Collect garbage seldom: most objects stay until a run ends, and collecting takes a tenth of the time."""
    before = gc.get_threshold()
    if 0 < before[0] < _SELDOM:
        gc.set_threshold(_SELDOM, *before[1:])
    try:
        yield
    finally:
        gc.set_threshold(*before)


def _run(options: Options, plugins: Sequence[Plugin], keep_events: int | None) -> Result:
    began = time.process_time()
    if options.group_interval:
        plugins = (*plugins, GroupPlugin(options.seed, options.group_interval))
    if options.nodes_interval:
        plugins = (*plugins, NodeChanges(options.seed, options.nodes_interval))
    if options.settings_interval:
        plugins = (*plugins, SettingChanges(options.seed, options.settings_interval))
    if options.key_store_interval:
        plugins = (*plugins, KeyStores(options.seed, options.key_store_interval))
    if options.slow_udp:
        plugins = (*plugins, SlowPaths())
    if options.upgrade:
        plugins = (Upgrades(options.seed, options.upgrade), *plugins)
    cluster = SimCluster(options=options, plugins=plugins, keep_events=keep_events)
    nemesis, traffic = Nemesis(cluster), Traffic(cluster)
    cluster.enlisted = traffic.add
    violation: Violation | None = None
    measured: Measured = {}
    try:
        _chaos(cluster, nemesis, traffic)
        _calm(cluster, nemesis, traffic, measured)
    except Violation as found:
        violation = found
    finally:
        for plugin in plugins:
            plugin.close()
    return Result(
        options=options,
        trace=cluster.trace,
        violation=violation,
        virtual=cluster.scheduler.now,
        events=cluster.scheduler.steps,
        frames=cluster.network.sent,
        messages=sum(node.recorder.number for node in cluster.nodes.values()),
        views=len(cluster.checkers.views.configurations),
        faults=nemesis.actions + nemesis.silences.count,
        cpu=time.process_time() - began,
        fired=nemesis.fired,
        measured=measured,
        counted=cluster.counted,
    )


def _chaos(cluster: SimCluster, nemesis: Nemesis, traffic: Traffic) -> None:
    """First phase: nodes start one after the other, traffic flows, things break."""
    options = cluster.options
    for node in cluster.nodes.values():
        cluster.scheduler.at(cluster.rng.randint(0, options.start_spread), node.start)
    traffic.begin()
    nemesis.begin()
    if options.bootstrap:
        cluster.scheduler.after(options.timing.consensus, _operate, cluster, nemesis)
    cluster.advance(options.chaos / SECOND)


def _operate(cluster: SimCluster, nemesis: Nemesis) -> None:
    """An operator begins the cluster before all nodes have met."""
    nodes = list(cluster.nodes.values())
    if cluster.checkers.quorum.chain or not nemesis.active:
        return
    node = cluster.rng.choice(nodes)
    if node.up and not any(each.may_be_primary for each in nodes):
        node.request(SESSION, 0, "node", "bootstrap", {})
    cluster.scheduler.after(cluster.options.timing.consensus, _operate, cluster, nemesis)


def _calm(cluster: SimCluster, nemesis: Nemesis, traffic: Traffic, measured: Measured) -> None:
    """Second phase (EVS-E12, E25 to E27): all nodes come into one view, deliver what is pending, and send again."""
    options = cluster.options
    traffic.stop()
    for plugin in cluster.plugins:
        plugin.settle(cluster)
    nemesis.mend()  # nothing that a node does when it goes on may be a reason for a new fault
    # liveness is promised for a stable connected set: from now on nothing is lost
    cluster.network.options = replace(options.links, loss=0.0, reorder=0.0)
    nodes = cluster.nodes.values()
    for plugin in cluster.plugins:
        if isinstance(plugin, NodeChanges | Words | KeyStores | AddressChanges):
            _put_in_order(cluster, plugin)
    cluster.run_until(lambda: all(n.up and not n.leaving for n in nodes), 10.0, "the end of every leave")
    cluster.options = replace(options, nodes=len(nodes))  # the bounds are for those who are there
    _converge(cluster, measured)
    check_installed(cluster.checkers.views)
    _say_last(cluster, measured)
    if all(plugin.falls_silent for plugin in cluster.plugins):
        _say_into_silence(cluster, measured)
        if options.forwarded:
            _forward_into_silence(cluster, measured)
    for plugin in cluster.plugins:
        plugin.finish(cluster)
    if not cluster.checkers.quorum.chain:  # reading it checks the last views
        raise Violation("QUO-Q1", "no view has ever been primary")


def _put_in_order(cluster: SimCluster, registrar: NodeChanges | Words | KeyStores | AddressChanges) -> None:
    """Commands end, and exactly the nodes of the node list run. Each step may cost a view or two."""
    deadline = Deadline(cluster, 4 * cluster.patience)
    while missing := registrar.disorder():
        if deadline.has_passed():
            raise Violation("CHAIN-C8", f"the set of nodes does not come to rest: {missing}")
        cluster.advance(cluster.options.timing.join / SECOND)


def _converge(cluster: SimCluster, measured: Measured) -> None:
    """E26 and E27."""
    nodes, healed = cluster.nodes.values(), cluster.scheduler.now
    before = {node.me: len(node.recorder.views) for node in nodes}
    deadline = Deadline(cluster, cluster.patience)
    cluster.settle_by(deadline)
    if any(map(_may_give_up_ring, nodes)):
        _await_end_of_stall(cluster)
        cluster.settle_by(deadline)
    measured["E26 µs until all is calm"] = (cluster.scheduler.now - healed, deadline.span)
    measured["E27 views in a token timeout"] = cluster.checkers.liveness.closest
    most = views(cluster.options)
    for node in nodes:
        seen = before.get(node.me, 0)  # none by a process that was started meanwhile
        regular = (len(node.recorder.views) - seen) // 2  # each has its transitional one
        measured["E27 views until calm"] = max(measured.get("E27 views until calm", (0, most)), (regular, most))
        if regular > most:
            raise Violation("EVS-E27", f"node {node.id} went through {regular} views after the last fault")


def _may_give_up_ring(node: SimNode) -> bool:
    """True if a stall that the last fault has caused can still end in a view change, although all links work.

    The token timeout may expire before the token has been sent again and has reached this node. Or a member has
    missed calls, and is failed before its next answer counts, because its stalls add up. That can happen even if
    the token moves again.
    """
    engine = getattr(node.core, "engine", None)
    if engine is None or engine.ring.alone:
        return False
    timing, waited = engine.timing, node.clock() - engine.ring.last_accepted
    is_token_late = waited >= timing.token_retransmit or bool(engine.late_since)
    excused = 0 if is_token_late else 1  # the answer to the last call may still be in flight
    has_silent_member = any(grade.silence > excused for grade in engine.roll.grades.values())
    may_time_out = is_token_late and waited >= timing.token - 2 * timing.token_retransmit
    return has_silent_member or may_time_out


def _await_end_of_stall(cluster: SimCluster) -> None:
    """EVS-E25: within the time for a delivery, the token reaches all members, or one of them gives up the ring."""
    rings = {node: node.core.engine.ring for node in cluster.nodes.values()}
    accepted = {node: ring.last_accepted for node, ring in rings.items()}

    def has_ended() -> bool:
        is_given_up = any(node.state != "operational" or node.core.engine.ring is not rings[node] for node in rings)
        return is_given_up or all(ring.last_accepted > accepted[node] for node, ring in rings.items())

    end = cluster.scheduler.now + delivery(cluster.options)
    cluster.run_until(has_ended, delivery(cluster.options) / SECOND, "the token of a stalled ring", "EVS-E25")
    # The roll call gets the rest of that time. It may need all of it, because very slow links delay every answer.
    while any(map(_may_give_up_ring, rings)) and cluster.scheduler.step(end):
        pass


def _say_last(cluster: SimCluster, measured: Measured) -> None:
    """EVS-E25 and E19: each node sends a message at the same time."""
    nodes, count, began = cluster.nodes.values(), len(cluster.nodes), cluster.scheduler.now
    for node in nodes:
        node.send(_LAST)
    within = delivery(cluster.options)
    what = "the last message of every node at every node"
    cluster.run_until(lambda: all(_lasts(node) == count for node in nodes), within / SECOND, what, "EVS-E25")
    measured["E25 µs to deliver"] = (cluster.scheduler.now - began, within)
    first = next(iter(nodes))
    order = first.delivered[-count:]
    for node in nodes:
        if node.delivered[-count:] != order:
            raise Violation("EVS-E19", f"node {node.id} has the last messages in another order than {first.id}")


def _say_into_silence(cluster: SimCluster, measured: Measured) -> None:
    """EVS-E25 while a node holds the token of an idle ring: one node sends a message, then one a SAFE message."""
    nodes, timing, rng = cluster.nodes.values(), cluster.options.timing, Random(f"silence/{cluster.options.seed}")
    for safe, within, name in ((False, idle(cluster.options), ""), (True, idle_safe(cluster.options), " if SAFE")):
        cluster.advance((1.5 * timing.hold + timing.token_retransmit) / SECOND)
        data, began = b"into silence" + name.encode(), cluster.scheduler.now
        sorted(cluster.nodes.items())[rng.randint(1, len(cluster.nodes)) - 1][1].send(data, safe=safe)
        cluster.run_until(
            partial(_all_end_with, nodes, data), within / SECOND, f"a message in an idle ring{name}", "EVS-E25"
        )
        measured[f"E25 µs to deliver in an idle ring{name}"] = (cluster.scheduler.now - began, within)


def _forward_into_silence(cluster: SimCluster, measured: Measured) -> None:
    """EVS-E25 while the token rests: a node forwards a message, but its FORWARD frame or a DATA frame is lost."""
    nodes, timing, rng = cluster.nodes.values(), cluster.options.timing, Random(f"rest/{cluster.options.seed}")
    cluster.advance((1.5 * timing.hold + timing.token_retransmit) / SECOND)
    author, data, began = rng.choice(list(nodes)), b"forwarded into silence", cluster.scheduler.now
    within = idle_after_loss(cluster.options, max(unwatched_rest(node.core.engine) for node in nodes))
    to_lose = [rng.choice([FORWARD, DATA])]
    cluster.network.drop = lambda src, dst, frame: frame[TYPE_AT] in to_lose and bool(to_lose.pop())
    author.send(data, forward=True)
    cluster.run_until(partial(_all_end_with, nodes, data), within / SECOND, "a forwarded message", "EVS-E25")
    cluster.network.drop = None
    measured["E25 µs to deliver a forwarded message after a loss"] = (cluster.scheduler.now - began, within)


def _all_end_with(nodes: Collection[SimNode], data: bytes) -> bool:
    return all(node.delivered[-1][1] == data for node in nodes)


def _lasts(node: SimNode) -> int:
    """Return how many last messages are at the end of what this node has delivered."""
    tail = node.delivered[-len(node.cluster.nodes) :]
    return sum(data == _LAST for _, data in tail)
