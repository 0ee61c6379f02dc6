"""Well-known protocol bugs, many of them corosync's own, which the simulator of the ring must catch."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace

from tests.lab.mutant import FIRST, Change, Mutant
from tests.lab.outcome import Outcome
from tests.lab.ring.simulator.options import LinkOptions, Options, scaled
from tests.lab.ring.simulator.plugin import no_plugins
from tests.lab.ring.simulator.run import run
from tests.lab.ring.tools.seeds import Plugins
from vsync.core.core import Core
from vsync.quorum import counted_node_list, node_changes, policy
from vsync.ring.engine import Engine
from vsync.ring.membership import admission, commit, gather, interrupted, recovery
from vsync.ring.ordering import delivery, forwarding, token_visit
from vsync.ring.ordering.window import RingWindow
from vsync.services.nodes import NodesService


class RingMutant(Mutant):
    """``stress`` replaces the faults that a seed draws, and ``plugins`` take part in its runs."""

    def __init__(
        self, name: str, origin: str, *changes: Change, stress: Options | None = None,
        plugins: Plugins = no_plugins, is_scripted: bool = False,
    ) -> None:  # fmt: skip
        super().__init__(name, origin, *changes, is_scripted=is_scripted)
        self.stress, self.plugins = stress, plugins

    def run(self, seed: int, usual: Callable[[int], Outcome]) -> Outcome:
        """Run a seed with the faults that this mutant needs."""
        return run(replace(self.stress, seed=seed), self.plugins(seed), 1).outcome() if self.stress else usual(seed)


#: Faults that have to come together for some mutants to do harm.
LARGE = Options(timing=scaled(0.2), big=0.3, packet_bytes=1400, crash=2, partition=2, links=LinkOptions(loss=0.05))
CRASHES = Options(
    nodes=4, timing=scaled(0.2), crash=4, safe=0.5, fault_interval=100_000, send_interval=5_000,
    links=LinkOptions(loss=0.1, duplicate=0.5),
)  # fmt: skip
LOSSES = Options(
    nodes=4, chaos=1_000_000, timing=scaled(0.2), partition=1, send_interval=3_000, links=LinkOptions(loss=0.1)
)
#: A busy ring. In an idle one, accepted duplicates of the token would multiply without end before they do harm.
DUPLICATES = Options(nodes=3, timing=scaled(0.2), send_interval=3_000, links=LinkOptions(duplicate=0.02))
#: Many rings that break while they are made, and crashes meanwhile.
ATTEMPTS = Options(
    nodes=3, timing=scaled(0.2), crash=2, partition=2, nested=8, fault_interval=40_000, fast_restart=1.0,
    links=LinkOptions(loss=0.1, cut_in_flight=True),
)  # fmt: skip
#: The set of nodes changes all the time, too.
NODES_CHANGE = Options(
    nodes=4, timing=scaled(0.2), chaos=3_000_000, crash=2, partition=3, nested=4, fault_interval=50_000,
    fast_restart=0.8, nodes_interval=60_000, links=LinkOptions(loss=0.05, cut_in_flight=True),
)  # fmt: skip
#: The same with shorter timers, and more often.
NODES_HURRY = replace(
    NODES_CHANGE, timing=scaled(0.1), chaos=1_500_000, crash=1, nested=2, fault_interval=40_000,
    nodes_interval=20_000,
)  # fmt: skip
FOREIGN = Options(nodes=3, timing=scaled(0.2), partition=2, foreign=2)
CONFIGURED = Options(nodes=3, timing=scaled(0.2), chaos=2_000_000, partition=1, settings_interval=100_000)
MANAGED = Options(
    nodes=3, timing=scaled(0.1), chaos=2_000_000, crash=1, partition=2, fault_interval=150_000,
    key_store_interval=20_000,
)  # fmt: skip
#: The token mostly rests, and the FORWARD frames meet all kinds of faults.
RESTING = Options(
    nodes=3, timing=scaled(0.2), chaos=2_000_000, crash=2, partition=1, pause=1, forwarded=0.95,
    send_interval=10_000, links=LinkOptions(loss=0.05, duplicate=0.05, reorder=0.05, reorder_delay=5_000),
)  # fmt: skip
#: So many forwarded messages that the token would never rotate if they could keep it.
FLOOD = Options(nodes=3, chaos=1_500_000, forwarded=1.0, send_interval=1_000, packet_bytes=1400)

OF_TOKENS_AND_RECOVERY = (
    RingMutant("a duplicate token counts as a visit", "corosync 79c60fd0",
        (token_visit.on_token, 'e.counters["rx_token_dropped"] += 1', """
        if ring is not None and token.ring == ring.id and token.token_seq == ring.token_seq:
            ring.stable = max(ring.stable, min(token.aru, ring.last_aru, ring.aru))
            ring.release(ring.stable)"""), stress=CRASHES),
    RingMutant("a packet behind a SAFE one is confirmed too early", "",
        (RingWindow.confirmable, "not self.alone", "False")),
    RingMutant("a duplicate token is accepted", "",
        (token_visit.on_token, "token.token_seq <= ring.token_seq", "token.token_seq < ring.token_seq"),
        stress=DUPLICATES),
    RingMutant("the ring's sequence is restored when recovery fails", "corosync 6aa47fde",
        (gather.enter, FIRST, "if e.state is State.RECOVERY: e.ring_seq = e.highest_ring_seq = e.ring.id.seq")),
    RingMutant("a restarted node loads the id of a ring it was in", "corosync 3675dace",
        (commit._accept, "ring_seq=e.ring_seq", "ring_seq=e.ring.id.seq")),
    RingMutant("the old ring is saved at every attempt", "corosync ef05817c",
        (gather.enter, FIRST, "if e.state is State.RECOVERY and e.forming: e.ring.id = e.forming.ring.id")),
    RingMutant("a duplicate commit token starts the first token again", "corosync 4ee84c51",
        (commit.on_commit, "token.hop <= forming.hop", "token.hop < forming.hop")),
    RingMutant("recovery ends before everybody is known to have all", "corosync be835fb3",
        (recovery.step, "complete_visits == 2", "complete_visits == 1")),
)  # fmt: skip
MUTANTS = (
    *OF_TOKENS_AND_RECOVERY,
    RingMutant("recovery ends while others still have packets to send", "corosync b4367e60",
        (recovery.step, "forming.ring.visits < 2 or token.backlog or forming.queue", "False"), stress=LARGE),
    RingMutant("pieces are forgotten before the rest is delivered", "corosync e7a82370",
        (recovery.begin, FIRST, "e.ring.assembling.clear()"), stress=LARGE),
    RingMutant("who is called failed counts itself as failed", "corosync d4db2ea5",
        (gather._learn, "_close(e)", "g.failed |= join.failed & {e.me}; _close(e)")),
    RingMutant("packets are released one visit early", "",
        (token_visit.visit, "token.aru < ring.last_aru", "True")),
    RingMutant("anybody may raise the token's aru", "",
        (token_visit._update_token, "token.aru_node in (0, e.me.node)", "True"), stress=LOSSES),
    RingMutant("missing packets are not requested", "",
        (token_visit._request_missing, FIRST, "return")),
    RingMutant("a safe message is delivered at once", "",
        (delivery.deliver, "packet.flags & SAFE", "False")),
    RingMutant("the old ring's window stays open while committed", "",
        (token_visit.on_data, "e.state in _OLD_RING_OPEN", "e.ring.id == ring_id"),
        is_scripted=True),
    RingMutant("the record is written after the token has left", "",
        (Engine.take_outputs, "return out", "return sorted(out, key=lambda x: type(x).__name__ == 'Persist')"),
        is_scripted=True),
    RingMutant("recovered packets are not put into the old window", "",
        (recovery.absorb, FIRST, "return")),
    RingMutant("the transitional view is made of names only", "",
        (recovery.begin, " and entries[m.node].old_ring == old.id", "")),
    RingMutant("behind a hole everybody's messages are delivered", "",
        (recovery._leave_for, "if old.by_node[packet.origin] in senders", "if True")),
    RingMutant("a large message that was half sent is dropped", "",
        (recovery.start_ring, "e.queue.appendleft(e.whole)", "pass"), stress=LARGE),
    RingMutant("what waits for the token is lost at a view change", "",
        (recovery.start_ring, FIRST, "e.queue.clear()")),
    RingMutant("a forwarded message overtakes an ordinary one", "forwarding rule 1",
        (forwarding.accept, " or e.queue or e.pieces", ""), stress=RESTING),
    RingMutant("the holder numbers others' messages behind a gap", "forwarding rule 2",
        (forwarding._number_received, "ring.aru == token.seq", "True"), stress=RESTING),
    RingMutant("a packet is a receipt although its origin lacks one", "CONFIRMED",
        (forwarding._number, "ring.aru == token.seq", "True"), stress=RESTING),
    RingMutant("an author relies on its FORWARD frame", "forwarding rule 3",
        (forwarding.at_visit, "if state.under_way", "if state.unsent"), stress=RESTING),
    RingMutant("forwarded messages are lost at a view change", "forwarding rule 3",
        (recovery._leave_for, "old.forwarding is not None", "False"), stress=RESTING),
    RingMutant("a copy of a forwarded message is delivered", "forwarding rule 4",
        (delivery._open, "messages[copies:]", "messages"), stress=RESTING),
    RingMutant("a forwarded message behind a lost one is delivered", "forwarding rule 4",
        (delivery._open, "[] if is_behind_lost_message", "messages if is_behind_lost_message"), stress=RESTING),
    RingMutant("the holder numbers any number of packets", "forwarding rule 5",
        (forwarding._number_while_holding, FIRST, "return at_visit(e, ring, state, token)"), stress=FLOOD),
    RingMutant("numbering extends the hold", "forwarding rule 5",
        (forwarding.plan_rest, "ring.last_accepted +", "e.now +"),
        stress=replace(FLOOD, chaos=3_000_000, send_interval=100_000)),
    RingMutant("a lost FORWARD frame waits for the next rotation", "forwarding rule 6",
        (Engine._forwarding_is_late, FIRST, "return"), stress=replace(RESTING, timing=scaled(1.0))),
    RingMutant("a lost last packet waits for the next rotation", "forwarding rule 7",
        (forwarding.plan_rest, "if not is_watched", "if False"), stress=replace(RESTING, timing=scaled(1.0))),
    RingMutant("a restarted node is taken for its former life", "",
        (Engine.__init__, "Member(config.node, incarnation)", "Member(config.node, 1)")),
    RingMutant("each member judges a view by its own mark", "QUO-Q2",
        (Core._install, "view = as_view(c)", """
    from dataclasses import replace
    own = c.entries[self.me.node]
    mark = {name: getattr(own, name) for name in ("last_primary", "cluster_id", "voter_sets", "flags")}
    entries = {node: replace(entry, **mark) for node, entry in c.entries.items()}
    view = replace(as_view(c), quorum=as_view(replace(c, entries=entries)).quorum)""")),
    RingMutant("an attempt is not stored", "CHAIN-K7",
        (interrupted._newest, FIRST, "return views"), is_scripted=True),
    RingMutant("what was reached is not claimed", "CHAIN-K7",
        (interrupted.recovered_views, FIRST, "return ()"), stress=ATTEMPTS),
    RingMutant("who missed an attempt does not make it void", "CHAIN-K7",
        (interrupted.resolve, "for ring in entry.not_recovered", "for ring in ()"), stress=ATTEMPTS),
    RingMutant("the members of a view in doubt are the only electorate", "CHAIN-K7",
        (policy._required_majorities, "for base in voter_sets", "for base in voter_sets[:1]"),
        is_scripted=True),
    RingMutant("a node without a mark votes", "CHAIN-K8",
        (policy.eligible, "[entry for entry in every if entry.cluster_id in chains]", "every and list(entries)")),
    RingMutant("a node of another lineage is taken in", "CHAIN-C7",
        (admission.acceptable, "if info.cluster_id and", "if False and"),
        (policy._certain_cluster_id, FIRST, "return 0"),
        (policy.eligible, " if entry.cluster_id in chains", ""), stress=FOREIGN),
    RingMutant("majorities before and after a change need not meet", "CHAIN-C8",
        (node_changes.overlap, FIRST, "return True"), stress=NODES_CHANGE),
    RingMutant("the highest version of the nodes counts, not the newest", "CHAIN-C8",
        (counted_node_list._choose, FIRST, """
    best = max((each for names in named.values() for each in names), key=lambda n: (n.node_list.version, n[0]))
    if best.node_list.version:
        return best.node_list, (), "" """), stress=NODES_HURRY),
    RingMutant("what a ring that never came to be would count by counts", "CHAIN-C8",
        (counted_node_list._choose, FIRST, "named = {node: names[:1] for node, names in named.items()}"),
        stress=NODES_HURRY),
    RingMutant("the nodes change while a view is installed", "CHAIN-C8",
        (NodesService.deliver, "installing or view is None or not self.host.in_view()", "view is None"),
        is_scripted=True),
    RingMutant("who missed a change of the quorum counts by the former one", "QUO-Q1",
        (counted_node_list.assign_votes, "if node_list.settings else", "if False else"), stress=CONFIGURED),
    RingMutant("who missed a change of the timers keeps the former ones", "SETTINGS",
        (Engine.primary_installed, "self.update_settings()", "pass"), stress=CONFIGURED),
    RingMutant("a key store counts although a member has not stored it", "CHAIN-C8",
        (node_changes.changed, "change.key_store and not", "False and not"), stress=MANAGED),
    RingMutant("a key store that was made from a former one counts", "CHAIN-C8",
        (NodesService._wanted, 'args.get("after") != self.host.node_list.digest', "False"), stress=MANAGED),
)  # fmt: skip
