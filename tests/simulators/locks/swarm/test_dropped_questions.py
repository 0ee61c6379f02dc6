"""EVS-E26 allows the wait for a QUESTION that a busy node has dropped, and no other wait for an answer."""

from __future__ import annotations

from dataclasses import replace

import pytest

from dlm.node.inspection import questions
from tests.lab.locks.swarm.plan import draw_plan
from tests.lab.locks.swarm.run import Outcome, run_plan

pytestmark = pytest.mark.long

SEED = 1  #: an operator lists a private name of another node, and calm is due before ``PATIENCE_US`` ends


def run_with(**limits: int) -> Outcome:
    plan = draw_plan(SEED)
    changed = {f"{questions.__name__}.{name}": value for name, value in limits.items()}
    return run_plan(replace(plan, budgets={**plan.budgets, **changed}))


@pytest.mark.parametrize("limit", ["STALE_US", "ASKED_BYTES"])
def test_a_list_may_wait_for_a_dropped_question(limit: str) -> None:
    assert run_with(**{limit: 0}).text == ""


def test_a_node_that_never_gives_up_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(questions, "PATIENCE_US", 1 << 40)
    assert "an operator waits" in run_with(STALE_US=0).text


def test_an_answer_that_is_lost_for_another_reason_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(questions.Questions, "_queue_answer", lambda *_: None)
    assert "an operator waits" in run_with(STALE_US=0).text
