"""Questions take a bounded share of a node's time, whichever node was asked."""

from __future__ import annotations

import pytest

from dlm.node.inspection import questions
from dlm.protocol.modes import PR
from tests.dlm.bus import MS
from tests.dlm.crowd import Crowd


def share_of_lists(asked: int, cost: int) -> float:
    crowd = Crowd(300, cost=cost)
    lists = [crowd.ls(asked) for _ in range(12)]
    crowd.worked = 0
    took = crowd.until(lambda: all(each.is_done for each in lists))
    assert [each.complete_rows for each in lists] == [300] * 12
    return crowd.worked / took


@pytest.mark.parametrize("asked", [1, 2], ids=["own clients", "another node"])
@pytest.mark.long(except_every=2)
def test_lists_leave_a_slow_node_most_of_its_time(asked: int) -> None:
    assert share_of_lists(asked, cost=500) < 0.33


@pytest.mark.parametrize("asked", [1, 2], ids=["own clients", "another node"])
def test_lists_leave_a_fast_node_a_third_of_its_time(asked: int) -> None:
    assert 0.5 < share_of_lists(asked, cost=100) < 0.7


def test_one_page_on_an_idle_node_has_no_pause() -> None:
    crowd = Crowd(500, cost=20)
    began = crowd.now
    assert len(crowd.reply(crowd.ask(1, "ls"))) == 500
    assert crowd.now - began == crowd.worked


def test_a_pause_of_the_process_costs_only_one_rest() -> None:
    crowd = Crowd(1)
    crowd.ask(1, "show", name=b"0000")
    crowd.now += 900 * MS
    rid = crowd.ask(1, "show", name=b"0000")
    assert crowd.until(lambda: crowd.result(rid)) == questions.LONGEST_REST_US


def test_one_input_with_many_questions_is_a_short_turn(monkeypatch: pytest.MonkeyPatch) -> None:
    """The other node does not limit its questions."""
    monkeypatch.setattr(questions, "LISTS_AT_ONCE", 100)
    crowd = Crowd(128, cost=10)
    asked = [crowd.ask(2, "ls") for _ in range(40)]
    assert all(len(crowd.reply(rid)) == 128 for rid in asked)
    assert crowd.longest_turn <= 2 * questions.TURN * crowd.cost


@pytest.mark.parametrize("verb", ["why", "history", "held_at", "waits", "show"])
def test_every_search_waits_for_the_end_of_a_rest(verb: str) -> None:
    crowd = Crowd(128, cost=500)
    crowd.ask(1, "ls")
    rid = crowd.ask(1, verb, name=b"0000", position=crowd[1].table.applied)
    assert crowd.until(lambda: isinstance(crowd.result(rid), dict)) > questions.SLOW_US


def test_a_step_takes_fewer_names_if_they_have_many_locks() -> None:
    crowd = Crowd(0, cost=10)
    for name in range(6):
        for _ in range(questions.BATCH):
            crowd.lock(1, b"%d" % name, PR)
        crowd.run()
    assert len(crowd.reply(crowd.ask(1, "ls"))) == 6
    assert crowd.longest_turn < 2 * questions.BATCH * crowd.cost
