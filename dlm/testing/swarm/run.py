"""One seed of the swarm: first faults and requests, then everything is repaired and must become calm."""

from __future__ import annotations

import time
import traceback
from collections import Counter
from dataclasses import dataclass, replace

from dlm.testing.swarm.budgets import shrunk
from dlm.testing.swarm.plan import Plan, draw_plan
from dlm.testing.swarm.plugin import SwarmPlugin
from vsync.testing.faults.nemesis import Nemesis
from vsync.testing.simulator.cluster import SimCluster
from vsync.testing.simulator.plugin import Plugin
from vsync.testing.simulator.run import seldom_collected
from vsync.testing.violation import Violation

__all__ = ["Outcome", "plugins", "run_plan", "run_seed"]

SECOND = 1_000_000
MAX_EVENTS = 200_000  #: a run with more is taken for one that spins; the usual one has a thousand


@dataclass(frozen=True, slots=True)
class Outcome:
    """What came of one seed. ``rule`` is the broken one, or empty; ``cpu`` is in seconds."""

    seed: int
    rule: str
    text: str
    events: int
    granted: int
    cpu: float
    sent: Counter[str]  #: see ``SwarmPlugin.sent``
    trace: str  #: equal runs have equal ones


def plugins(plan: Plan) -> tuple[SwarmPlugin, *tuple[Plugin, ...]]:
    """Return all that takes part in a run. Another kind of client is a plug-in that is given the first one."""
    return (SwarmPlugin(plan),)


def run_seed(seed: int) -> Outcome:
    """Run a seed. A broken rule or an exception ends the run and is in the outcome."""
    return run_plan(draw_plan(seed))


def run_plan(plan: Plan) -> Outcome:
    """The same for a plan."""
    began, rule, text = time.process_time(), "", ""
    with seldom_collected(), shrunk(plan.budgets):
        taking_part = plugins(plan)
        cluster = SimCluster(options=plan.ring, plugins=taking_part, keep_events=1)
        try:
            _run(cluster)
        except Violation as violation:
            rule, text = violation.rule, f"at {cluster.scheduler.now} µs: {violation}"
        except Exception as error:  # noqa: BLE001 - of a client or a rule; a hunt goes on with the next seed
            rule, text = "EXCEPTION", "".join(traceback.format_exception(error)[-4:])
        finally:
            for plugin in taking_part:
                plugin.close()
    swarm, cpu, events = taking_part[0], time.process_time() - began, cluster.scheduler.steps
    return Outcome(plan.seed, rule, text, events, swarm.granted, cpu, swarm.sent, cluster.trace.hash)


def _run(cluster: SimCluster) -> None:
    options, nemesis = cluster.options, Nemesis(cluster)
    for node in cluster.nodes.values():
        cluster.scheduler.at(0, node.start)
    cluster.scheduler.after(options.timing.token, nemesis.begin)
    _advance(cluster, options.chaos)
    for plugin in cluster.plugins:
        plugin.settle(cluster)
    nemesis.mend()
    cluster.network.options = replace(options.links, loss=0.0)
    until = cluster.scheduler.now + cluster.patience
    while missing := cluster.unsettled() if all(node.up for node in cluster.nodes.values()) else "a node is down":
        if cluster.scheduler.now >= until:
            raise Violation("EVS-E26", f"no calm {cluster.patience / SECOND:g} s after the last fault: {missing}")
        _advance(cluster, options.timing.join)
    for plugin in cluster.plugins:
        plugin.finish(cluster)


def _advance(cluster: SimCluster, duration: int) -> None:
    scheduler = cluster.scheduler
    until = scheduler.now + duration
    while scheduler.step(until):
        if scheduler.steps > MAX_EVENTS:
            raise Violation("STUCK", f"the run has more than {MAX_EVENTS} events, so a node spins")
