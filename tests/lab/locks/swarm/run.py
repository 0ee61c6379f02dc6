"""One seed of the swarm: first faults and requests, then everything is repaired and must become calm."""

from __future__ import annotations

import logging
import signal
import time
import traceback
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace

from tests.lab.locks.programs.reports import SHORT_POLLS, level_of, reporting
from tests.lab.locks.swarm.budgets import SHORT_PAUSES, shrunk
from tests.lab.locks.swarm.drills import Drills, draw_drills
from tests.lab.locks.swarm.plan import Plan, draw_full_stop, draw_outages, draw_plan
from tests.lab.locks.swarm.plugin import SwarmPlugin
from tests.lab.ring.faults.nemesis import Nemesis
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.deadline import Deadline
from tests.lab.ring.simulator.run import seldom_collected
from tests.lab.ring.trace import story
from vsync.testing.evs_views import Violation

SECOND = 1_000_000
MAX_EVENTS = 200_000  #: a run with more is taken for one that spins; the usual one has a thousand
MAX_CPU_S = 20.0  #: likewise, for a loop within one event


@dataclass(frozen=True, slots=True)
class Outcome:
    """What came of one seed. ``rule`` is the broken one, or empty; ``cpu`` is in seconds."""

    seed: int
    rule: str
    text: str
    events: int
    granted: int
    cpu: float
    sent: Counter[str]  #: see ``SwarmPlugin``
    served: Counter[str]  #: likewise
    trace: str  #: equal runs have equal ones
    met: Counter[str]  #: see ``Programs``
    counted: Counter[str]  #: see ``SimCluster``


def run_seed(seed: int, kept: bool = False) -> Outcome:
    """Run a seed, in the main thread. A broken rule or an exception ends the run and is in the outcome."""
    return run_plan(draw_plan(seed, kept))


def run_full_stop(seed: int) -> Outcome:
    """The same for a seed with a full stop."""
    return run_plan(draw_full_stop(seed))


def run_outages(seed: int) -> Outcome:
    """The same for a seed with outages."""
    return run_plan(draw_outages(seed))


def run_plan(plan: Plan, trace: Callable[[str], None] | None = None) -> Outcome:
    """The same for a plan. ``trace`` gets the timeline."""
    began, rule, text = time.process_time(), "", ""
    has_short_pauses = plan.ring.timing.keep and plan.overload is None  # that has the real timers
    polls = SHORT_POLLS if plan.overload is None else {}
    with seldom_collected(), shrunk(SHORT_PAUSES if has_short_pauses else {}), shrunk(plan.budgets):
        swarm = SwarmPlugin(plan)
        cluster = SimCluster(options=plan.ring, plugins=[swarm], keep_events=None if trace else 1)
        try:
            with watchdog(), no_logged_errors(), reporting(level_of(plan.seed)), shrunk(polls):
                _run(cluster, swarm)
        except Violation as violation:
            rule, text = violation.rule, f"at {cluster.scheduler.now} µs: {violation}"
        except Exception as error:  # noqa: BLE001 - of a client or a rule; a hunt goes on with the next seed
            rule, text = "EXCEPTION", "".join(traceback.format_exception(error)[-4:])
        finally:
            for plugin in cluster.plugins:
                plugin.close()
    if trace:
        trace("\n".join(story(cluster.trace, plan.ring.nodes, 10**9)))
    granted = swarm.granted + (swarm.programs.granted if swarm.programs else 0)
    cpu, events = time.process_time() - began, cluster.scheduler.steps
    met = swarm.programs.met if swarm.programs else Counter()
    return Outcome(
        plan.seed,
        rule,
        text,
        events,
        granted,
        cpu,
        swarm.sent,
        swarm.served,
        cluster.trace.hash,
        met,
        cluster.counted,
    )


class _Raising(logging.Handler):
    def emit(self, record: logging.LogRecord) -> None:
        raise Violation("CALL", f"the client library has logged an error: {self.format(record)}")


@contextmanager
def no_logged_errors() -> Iterator[None]:
    """CALL. The client library only logs an exception in a clean-up or a callback; here it raises ``Violation``."""
    logs, handler = [logging.getLogger(name) for name in ("dlm", "vsync")], _Raising(logging.ERROR)
    handler.addFilter(lambda record: not record.name.startswith("vsync."))  # those are the nodes'
    for log in logs:
        log.addHandler(handler)
    try:
        yield
    finally:
        for log in logs:
            log.removeHandler(handler)


@contextmanager
def watchdog() -> Iterator[None]:
    def bark(*_: object) -> None:
        where = "".join(traceback.format_stack()[-6:-1])
        raise Violation("STUCK", f"a part of the run takes more than {MAX_CPU_S:g} s of CPU, and is here:\n{where}")

    before = signal.signal(signal.SIGVTALRM, bark)
    signal.setitimer(signal.ITIMER_VIRTUAL, MAX_CPU_S)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_VIRTUAL, 0)
        signal.signal(signal.SIGVTALRM, before)


def _run(cluster: SimCluster, swarm: SwarmPlugin) -> None:
    options, nemesis, start = cluster.options, Nemesis(cluster), swarm.plan.start
    for node in cluster.nodes.values():
        cluster.scheduler.at(0, node.start)
    cluster.scheduler.at(start + options.timing.token // 3, nemesis.begin)
    _advance(cluster, start + options.chaos)
    while swarm.episodes.running:
        _advance(cluster, options.timing.join)
    for plugin in cluster.plugins:
        plugin.settle(cluster)
    nemesis.mend()
    cluster.network.options = replace(options.links, loss=0.0)
    _calm_down(cluster, swarm)
    # A full stop can end with a node of the last release, which refuses what drills need.
    if (drills := draw_drills(swarm.plan)) and not any(node.former for node in cluster.nodes.values()):
        cluster.add(Drills(swarm.plan, swarm.lockers, drills))
        _calm_down(cluster, swarm)
    for plugin in cluster.plugins:
        plugin.finish(cluster)


def _calm_down(cluster: SimCluster, swarm: SwarmPlugin) -> None:
    deadline = Deadline(cluster, cluster.patience)
    while missing := cluster.unsettled() if all(node.up for node in cluster.nodes.values()) else "a node is down":
        if swarm.dropped_questions.is_awaited():
            deadline = Deadline(cluster, cluster.patience)
        if deadline.has_passed():
            raise Violation("EVS-E26", f"no calm {deadline.span / SECOND:g} s after the last fault: {missing}")
        _advance(cluster, cluster.options.timing.join)


def _advance(cluster: SimCluster, duration: int) -> None:
    signal.setitimer(signal.ITIMER_VIRTUAL, MAX_CPU_S)  # the whole of an overloaded run can take that long
    scheduler = cluster.scheduler
    until = scheduler.now + duration
    while scheduler.step(until):
        if scheduler.steps > MAX_EVENTS:
            raise Violation("STUCK", f"the run has more than {MAX_EVENTS} events, so a node spins")
