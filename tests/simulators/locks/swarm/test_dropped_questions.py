"""EVS-E26 allows the wait for a QUESTION that a busy node has dropped, and no other wait for an answer."""

from __future__ import annotations

from dataclasses import replace
from unittest.mock import patch

import pytest

from dlm.node.inspection import questions
from tests.lab.locks.swarm.plan import draw_plan
from tests.lab.locks.swarm.run import Outcome, run_plan

pytestmark = pytest.mark.long


def run_with(seed: int, **limits: int) -> Outcome:
    plan = draw_plan(seed)
    changed = {f"{questions.__name__}.{name}": value for name, value in limits.items()}
    locks, budgets = replace(plan.locks, own=0.8), {**plan.budgets, **changed}
    return run_plan(replace(plan, locks=locks, acts=("look",), focus=("look",), budgets=budgets))


@pytest.fixture(scope="module")
def seed() -> int:
    """The first in which an operator lists a private name of another node, and so waits for a QUESTION."""
    seeds = (seed for seed in range(1, 300) if not draw_plan(seed).ring.timing.keep)
    with patch.object(questions, "PATIENCE_US", 1 << 40):
        return next(seed for seed in seeds if "an operator waits" in run_with(seed, STALE_US=0).text)


@pytest.mark.parametrize("limit", ["STALE_US", "ASKED_BYTES"])
def test_a_list_may_wait_for_a_dropped_question(seed: int, limit: str) -> None:
    assert run_with(seed, **{limit: 0}).text == ""


def test_a_node_that_never_gives_up_is_found(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(questions, "PATIENCE_US", 1 << 40)
    assert "an operator waits" in run_with(seed, STALE_US=0).text


def test_an_answer_that_is_lost_for_another_reason_is_found(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(questions.Questions, "_queue_answer", lambda *_: None)
    assert "an operator waits" in run_with(seed, STALE_US=0).text
