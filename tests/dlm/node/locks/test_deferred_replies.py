"""What all members have, what waits for it, and in which order it is told: the pure parts."""

from __future__ import annotations

from dlm.node.locks.deferred_replies import FAILURE, GRACE_PERIOD, LEASE, STABLE, DeferredReplies
from dlm.node.locks.handles import Handle, Request
from dlm.table.copies.catch_up import ReplayLog
from dlm.table.messages import Kind, Message
from vsync.types.views import NO_RING, Member


def settled_at(applied: int, *places: int) -> ReplayLog:
    """The log of a table that a view has brought to a position, with messages at these places of the ring since."""
    log = ReplayLog()
    log.begin(applied)
    log.extend((place, Member(1, 1), Message(Kind.GOODBYE, NO_RING, 1, ())) for place in places)
    return log


class TestSettled:
    def test_nothing_is_settled_before_all_have_it(self) -> None:
        settled = settled_at(7, 10, 11, 30)
        assert settled.stable == 7
        assert not settled.trim(10)
        assert settled.trim(12)
        assert settled.stable == 9
        assert not settled.trim(30), "positions below it"
        assert settled.trim(31)
        assert settled.stable == 10
        assert not settled.trim(1000)

    def test_a_view_settles_what_came_before_and_knows_nothing_of_its_positions(self) -> None:
        settled = settled_at(2, 5)
        settled.begin(4)
        assert settled.stable == 4
        settled.append((2, Member(1, 1), Message(Kind.GOODBYE, NO_RING, 1, ())))
        assert not settled.trim(2)
        assert settled.trim(3)
        assert settled.stable == 5

    def test_another_table_may_be_shorter(self) -> None:
        settled = settled_at(100)
        settled.begin(0)
        assert settled.stable == 0


def handle(h: int, after: int = 0) -> Handle:
    made = Handle(1, h, b"\0R", Request(Kind.LOCK, h, 5, 0, None))
    made.after = after
    return made


class TestBacklog:
    def test_each_reason_is_looked_at_when_it_may_be_over(self) -> None:
        backlog = DeferredReplies()
        handles = [handle(h, after=h) for h in range(1, 6)]
        for each, why in zip(handles, (GRACE_PERIOD, STABLE, LEASE, STABLE, FAILURE), strict=True):
            backlog.add(each, why, 7)
        assert len(backlog) == len(list(backlog)) == 5
        assert backlog.take_stable(1) == []
        assert backlog.take_stable(2) == [handles[1]]
        assert list(backlog.soon.values()) == [handles[0], handles[2]]
        assert backlog.take_all() == [handles[0], handles[2], handles[3], handles[4]]
        assert len(backlog) == 0

    def test_who_has_gone_is_forgotten(self) -> None:
        backlog = DeferredReplies()
        first, second = handle(1), handle(2)
        backlog.add(first, FAILURE, 7)
        backlog.add(second, FAILURE, 7)
        backlog.forget(first)
        backlog.forget(first)
        assert list(backlog.failed.values()) == [second]

    def test_another_handle_of_that_number_stays(self) -> None:
        backlog = DeferredReplies()
        backlog.add(handle(1), STABLE, 7)
        backlog.forget(handle(1))
        assert len(backlog) == 1

    def test_releases_that_have_written(self) -> None:
        backlog = DeferredReplies()
        backlog.wrote(3, 1, 10, now=7, result={})
        backlog.wrote(5, 2, 11, now=9, result={"keep_us": 1})
        assert backlog.unstable_since == 7
        assert list(backlog.take_writes(2)) == []
        assert list(backlog.take_writes(3)) == [(1, 10, {})]
        assert list(backlog.take_writes(None)) == [(2, 11, {"keep_us": 1})]
