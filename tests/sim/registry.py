"""All simulators. Each entry gets a command, seeds in the gate, fresh seeds, and searches for its mutants."""

from __future__ import annotations

import logging
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any

from tests.lab.locks import mutants as lock_mutants
from tests.lab.locks.autopilot import Locks
from tests.lab.locks.barriers import mutants as barrier_mutants
from tests.lab.locks.barriers import seeds as barriers
from tests.lab.locks.dictionary import mutants as dictionary_mutants
from tests.lab.locks.dictionary import seeds as dictionary
from tests.lab.locks.facts import mutants as fact_mutants
from tests.lab.locks.facts import seeds as facts
from tests.lab.locks.semaphores import mutants as semaphore_mutants
from tests.lab.locks.semaphores import seeds as semaphores
from tests.lab.locks.swarm import mutants as swarm_mutants
from tests.lab.locks.swarm import plan as swarm
from tests.lab.locks.swarm.run import run_plan
from tests.lab.locks.workers import mutants as worker_mutants
from tests.lab.locks.workers import seeds as workers
from tests.lab.locks.workload import lock_plugins
from tests.lab.mutant import Mutant
from tests.lab.outcome import Outcome
from tests.lab.ring import mutants as ring_mutants
from tests.lab.ring.autopilot import mutants as autopilot_mutants
from tests.lab.ring.autopilot import seeds as autopilot
from tests.lab.ring.groups import mutants as group_mutants
from tests.lab.ring.groups import seeds as groups
from tests.lab.ring.simulator import options, run
from tests.lab.ring.simulator.plugin import no_plugins
from tests.lab.ring.states import mutants as state_mutants
from tests.lab.ring.states import seeds as states
from tests.lab.ring.tools.seeds import Plugins

Trace = Callable[[str], None] | None


@dataclass(frozen=True)
class Simulator:
    """One kind of seed."""

    name: str
    about: str
    draw: Callable[[int], Any]  #: returns the plan of a seed, without running it
    run: Callable[..., Outcome]  #: takes a seed, and optionally a ``Trace``. Another process can import it
    gate: int  #: the gate runs so many seeds, from 1
    fresh: int  #: the simulators' tier runs so many, from ``TEST_SEED``
    mutants: Sequence[Mutant] = ()
    is_strict: bool = False  #: a mutant counts as caught only if it breaks the rule that it names
    plugins: Plugins | None = None  #: if set, the command has the options of ``tests.lab.ring.tools.command``
    module: str = ""  #: an optional package that it needs

    def command(self, seed: int) -> str:
        """Return the command that repeats a seed."""
        return f"python -m tests.sim {self.name} --seed {seed}"


def _draw_ring(seed: int) -> options.Options:
    return options.draw(seed, options.usual_nodes(seed))


def _run_ring(plugins: Plugins, seed: int) -> Outcome:
    return run.run(_draw_ring(seed), plugins(seed), 1).outcome()


def _run_swarm(draw: Callable[[int], swarm.Plan], seed: int, trace: Trace = None) -> Outcome:
    found = run_plan(draw(seed), trace)
    return Outcome(seed, found.rule, found.text, found.met + found.counted, found.cpu)


def _swarm(name: str, about: str, draw: Callable[[int], swarm.Plan], **more: Any) -> Simulator:
    return Simulator(name, about, draw, partial(_run_swarm, draw), **more)


def _run_autopilot(seed: int, trace: Trace = None) -> Outcome:
    return autopilot.run_seed(seed, Locks, trace)


def _draw_callers(seed: int) -> str:
    from tests.dlm.client.session.owners.generator.programs import compose

    return compose(seed)


def _run_callers(seed: int, trace: Trace = None) -> Outcome:
    from tests.dlm.client.embedded import single_node
    from tests.dlm.client.session.owners.generator.world import check  # needs greenlet

    began, disabled = time.process_time(), logging.root.manager.disable
    logging.disable(logging.WARNING)  # the programs lose locks on purpose
    try:
        with single_node() as node:
            steps = check(node, seed).steps
    except AssertionError as error:
        return Outcome(seed, "CALLERS", str(error), Counter(), time.process_time() - began)
    finally:
        logging.disable(disabled)
    if trace:
        trace("\n".join(steps))
    return Outcome(seed, "", "", Counter(steps=len(steps)), time.process_time() - began)


_ALL = (
    Simulator("ring", "the ring, the quorum and process groups, under all faults",
        _draw_ring, partial(_run_ring, no_plugins), gate=3, fresh=24, mutants=ring_mutants.MUTANTS,
        plugins=no_plugins),
    Simulator("locks", "the same faults, with clients that take locks",
        _draw_ring, partial(_run_ring, lock_plugins), gate=2, fresh=12, mutants=lock_mutants.MUTANTS,
        plugins=lock_plugins),
    _swarm("swarm", "short runs, each with a few of the lock manager's features",
        swarm.draw_plan, gate=12, fresh=40, mutants=swarm_mutants.OF_PLAIN_SEEDS),
    _swarm("kept", "the swarm with a keep time in each seed",
        partial(swarm.draw_plan, kept=True), gate=2, fresh=20, mutants=swarm_mutants.OF_KEPT_LOCKS),
    _swarm("full-stops", "the swarm with a restart of all nodes, or of a majority",
        swarm.draw_full_stop, gate=4, fresh=60, mutants=swarm_mutants.OF_FULL_STOPS),
    _swarm("outages", "the swarm with outages that outlast the keep time",
        swarm.draw_outages, gate=2, fresh=30, mutants=swarm_mutants.OF_OUTAGES),
    _swarm("memory", "the swarm with a tiny memory limit",
        swarm.draw_short_memory, gate=2, fresh=10, mutants=swarm_mutants.OF_MEMORY),
    _swarm("overload", "the swarm with slow CPUs and a greedy user",
        swarm.draw_overload, gate=1, fresh=6, mutants=swarm_mutants.OF_OVERLOAD),
    Simulator("facts", "counters, jobs and lockspaces, under faults of nodes and disks",
        facts.draw, facts.run_seed, gate=8, fresh=40, mutants=fact_mutants.MUTANTS),
    Simulator("semaphores", "callers of several sizes that share a semaphore",
        semaphores.draw, semaphores.run_seed, gate=4, fresh=20, mutants=semaphore_mutants.MUTANTS),
    Simulator("barriers", "parties that meet at barriers",
        barriers.draw, barriers.run_seed, gate=4, fresh=30, mutants=barrier_mutants.MUTANTS),
    Simulator("groups", "members of process groups that join, send and leave",
        groups.options, groups.run_seed, gate=4, fresh=20, mutants=group_mutants.MUTANTS, is_strict=True),
    Simulator("states", "replicated states, under faults of nodes, disks and programs",
        states.draw, states.run_seed, gate=8, fresh=60, mutants=state_mutants.MUTANTS, is_strict=True),
    Simulator("dictionary", "commits, guarded blocks and watches, beside lost locks and power cuts",
        dictionary.draw, dictionary.run_seed, gate=8, fresh=60, mutants=dictionary_mutants.MUTANTS, is_strict=True),
    Simulator("workers", "registries, shards, and reads and watches that take no lock",
        workers.draw, workers.run_seed, gate=8, fresh=60, mutants=worker_mutants.MUTANTS, is_strict=True),
    Simulator("autopilot", "hosts that found, join and leave a cluster with vsync up",
        autopilot.draw, _run_autopilot, gate=2, fresh=16, mutants=autopilot_mutants.MUTANTS, is_strict=True),
    Simulator("callers", "generated programs whose threads, tasks and greenlets share locks",
        _draw_callers, _run_callers, gate=10, fresh=200, module="greenlet"),
)  # fmt: skip
SIMULATORS = {each.name: each for each in _ALL}

#: The tests that search all short histories of a model, or that let Hypothesis draw histories.
MODELS = (
    "tests/dlm/scenarios/test_kept_locks_model.py",
    "tests/dlm/scenarios/test_saved_table_model.py",
    "tests/dlm/table/grants/test_resource_model.py",
    "tests/dlm/table/test_table_model.py",
    "tests/manual/test_word_model.py",
    "tests/vsync/quorum/test_policy_histories.py",
)
