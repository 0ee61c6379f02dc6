"""The swarm (``python -m tests.sim swarm``): it finds nothing, and it has no blind spot."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace
from importlib import import_module
from pathlib import Path

import pytest

from dlm.client.session.reporting import Observer
from dlm.node.requests.verbs import VERBS
from dlm.protocol.arguments import FLAGS
from dlm.protocol.modes import EX
from dlm.table.lockspace_options import PLAIN, Options
from tests.lab.locks.failure_rules import FailureRules
from tests.lab.locks.programs.plugin import Programs
from tests.lab.locks.programs.reports import level_of
from tests.lab.locks.swarm import coverage
from tests.lab.locks.swarm.budgets import TINY, shrunk
from tests.lab.locks.swarm.plan import Plan, draw_plan
from tests.lab.locks.swarm.run import run_plan, run_seed
from tests.lab.ring.simulator.cluster import SimCluster
from vsync.flows.janitor import do
from vsync.testing.evs_views import Violation

PUBLISHING = ("lock.identity", "lock.label", "resume.label", "read.fact", "watch.permits")


@pytest.mark.long
def test_locks_are_granted_in_these_runs() -> None:
    assert sum(run_seed(seed).granted for seed in range(1, 6)) > 50


@pytest.mark.parametrize("times", [0, 2])
@pytest.mark.long
def test_a_report_that_is_missing_or_doubled_breaks_a_rule(monkeypatch: pytest.MonkeyPatch, times: int) -> None:
    deliver = Observer._deliver
    monkeypatch.setattr(Observer, "_deliver", lambda *args: [deliver(*args) for _ in range(times)])
    assert "REPORT" in (run_seed(seed).rule for seed in range(1, 26) if level_of(seed))


def never_sent(sent: Counter[str]) -> list[str]:
    options = [f"{verb}.{word}" for verb in ("space_create", "space_set") for word in PLAIN.row()]
    flags = [flag for flag in FLAGS if not any(sent[f"{verb}.{flag}"] for verb in ("lock", "convert", "unlock"))]
    return [each for each in (*VERBS, *options, *PUBLISHING) if not sent[each]] + flags


def plan_for(missing: set[str], seed: int) -> Plan:
    """Return the plan of a seed, with the acts that reach the rarest of the missing verbs and flags."""
    plan = draw_plan(seed, kept=missing <= {"keep", "unkeep", "resume", "pin", *PUBLISHING})
    if plan.acts and "fence_ack" in missing:  # it succeeds only while a failed node waits for STONITH
        locks = replace(plan.locks, space=plan.locks.space._replace(fencing=True))
        created = plan.created._replace(fencing=True)
        return replace(plan, locks=locks, created=created, agents=True, acts=("crash", "fence"), focus=())
    if plan.acts and "orphan" in missing:
        return replace(plan, acts=("orphan", "odd"), focus=())
    return plan


@pytest.mark.long
@pytest.mark.timeout(600)
def test_every_verb_flag_and_option_succeeds() -> None:
    """The odd requests name a new verb or flag by themselves, but the node may refuse all of them."""
    served = Counter[str]()
    for seed in range(1, 601):
        if not (missing := set(never_sent(served))):
            break
        served += run_plan(plan_for(missing, seed)).served
    assert not never_sent(served)


def test_the_demands_of_a_released_lockspace_are_forgotten() -> None:
    rules = FailureRules(SimCluster(1), PLAIN)
    rules.asked(1, 1, 1, "space_open", {"space": "s"})
    rules.answered(1, 1, 1, True, Options(recovery=True).row())
    assert rules._demands(1, "s") != (0, 0)
    rules.asked(2, 1, 1, "space_release", {"space": "s"})
    rules.answered(2, 1, 1, True, {})
    assert rules._demands(1, "s") == (0, 0)


def test_a_node_that_has_not_heard_of_its_failure_may_convert_its_own_lock() -> None:
    rules = FailureRules(SimCluster(1), Options(lock_delay_ms=1000))
    rules.asked(3, 1, 1, "lock", {"h": 1, "name": b"x"})
    rules.answered(3, 1, 1, True, {"mode": EX})
    (lock,) = rules._held.values()
    rules._failed, lock.failed_at = [lock], 0
    rules.asked(3, 1, 2, "convert", {"h": 1})
    rules.answered(3, 1, 2, True, {"mode": EX})
    lock.back = True
    rules.asked(3, 2, 1, "lock", {"h": 1, "name": b"x"})
    with pytest.raises(Violation, match="lock_delay"):
        rules.answered(3, 2, 1, True, {"mode": EX})


@pytest.mark.long
def test_a_seed_repeats_itself() -> None:
    assert run_seed(3).trace == run_seed(3).trace


@pytest.mark.long
def test_seeds_with_kept_locks_repeat_themselves() -> None:
    """Secrets are in the frames, and so in the trace. Some come from the session's seed, some from the keeper's."""
    met = Counter[str]()
    for seed in range(1, 21):
        first, second = run_seed(seed, kept=True), run_seed(seed, kept=True)
        assert first.trace == second.trace
        met += first.met
        if 0 < met["kept by the node"] < met["kept"]:
            break
    assert 0 < met["kept by the node"] < met["kept"]


def test_an_exception_that_the_library_only_logs_ends_the_run(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Programs, "started", lambda self, node: do(lambda: 1 / 0))
    outcome = run_seed(1)
    assert outcome.rule == "CALL"
    assert "ZeroDivisionError" in outcome.text


def test_budgets_are_shrunk_and_restored() -> None:
    def values() -> list[object]:
        return [getattr(import_module(module), name) for module, _, name in (key.rpartition(".") for key in TINY)]

    usual, tiny = values(), {key: choices[0] for key, choices in TINY.items()}
    with shrunk(tiny):
        assert values() == list(tiny.values())
    assert values() == usual


@pytest.mark.long
@pytest.mark.timeout(900)
def test_300_seeds_reach_nearly_all_statements() -> None:
    left, count = coverage.unreached(range(1, 301), jobs=2, enough=coverage.GOAL)
    assert len(left) <= (1 - coverage.GOAL) * count, "python -m tests.sim coverage prints what is left"


@pytest.mark.long
def test_coverage_counts_each_file_of_its_packages() -> None:
    files = {Path(file).name for file, _ in coverage.statements()}
    assert {"table.py", "resource.py", "replies.py", "lease.py"} <= files
