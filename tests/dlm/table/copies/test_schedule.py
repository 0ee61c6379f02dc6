"""One registration gives a task its turn, its deadline and its say in whether the node is quiet."""

from types import SimpleNamespace

import pytest

from dlm.table.copies.schedule import ALWAYS, NEVER, NEXT_TURN, Schedule, Stage


@pytest.fixture
def node():
    return SimpleNamespace(now=5, may_reply=True, part=SimpleNamespace(busy=False))


@pytest.mark.parametrize(("busy", "may_reply"), [(True, True), (False, True), (True, False)])
def test_a_task_counts_only_while_it_is_active_and_its_stage_may_run(node, busy, may_reply):
    schedule, turns = Schedule(node), []
    schedule.add(Stage.LOCKS, node, "part.busy", lambda: 7, turns.append)
    node.part, node.may_reply = SimpleNamespace(busy=busy), may_reply
    schedule.run(6)
    assert (schedule.refresh(), turns) == ((7, [6]) if busy and may_reply else (None, []))
    assert schedule.quiet_until == (0 if busy else NEVER)


def test_tasks_run_by_stage_and_then_by_registration(node):
    schedule, order = Schedule(node), []
    schedule.add(Stage.LAST, node, "part.busy", run=lambda now: order.append("first"))
    schedule.add(Stage.LAST, node, ALWAYS, run=lambda now: order.append("second"))
    schedule.add(Stage.EVENT, node, ALWAYS, run=lambda now: setattr(node.part, "busy", True))
    schedule.run(5)
    assert order == ["first", "second"]


def test_unfinished_work_hides_later_tasks(node):
    schedule, calls = Schedule(node), []
    schedule.add(Stage.EVENT, node, ALWAYS, lambda: NEXT_TURN, lambda now: True)
    schedule.add(Stage.LAST, node, ALWAYS, lambda: calls.append("due"), calls.append)
    schedule.run(5)
    assert (schedule.refresh(), schedule.quiet_until, calls) == (5, 0, [])


def test_due_at_only_lowers_a_stored_deadline(node):
    schedule = Schedule(node)
    schedule.add(Stage.LAST, node, ALWAYS, lambda: 20, quiet=lambda: not node.part.busy)
    schedule.refresh()
    schedule.due_at(10)
    schedule.due_at(15)
    assert schedule.quiet_until == 10
    node.part.busy = True
    assert schedule.refresh() == 20
    schedule.due_at(10)
    assert schedule.quiet_until == 0
