"""Events that concern many waiting requests take many short turns, and end as one long turn would."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from dlm.node.ordered_inputs import OrderedInputs
from dlm.node.service import DlmService
from dlm.table.copies.forecast import Forecast
from dlm.table.lockspaces import Release
from dlm.table.members import Membership
from dlm.table.turn_budget import ITEM_COST
from tests.dlm.bus import LEASE, MS
from tests.dlm.queued import Queued
from tests.lab.locks.workload import lock_plugins
from tests.lab.ring.simulator.options import draw
from tests.lab.ring.simulator.run import run


def holder_dies(bus: Queued) -> None:
    bus.kill(2)
    bus.views([1, 3])
    assert not any(map(bus.result, bus.waiting))
    bus.all_granted()


def holder_leaves(bus: Queued) -> None:
    bus[2].service.leaving(bus.now)
    bus.all_granted()


def quorum_returns(bus: Queued) -> None:
    bus.views([1], [2], [3], [1, 2, 3])
    assert not any(map(bus.result, bus.waiting))


def eviction(bus: Queued) -> None:
    bus.views([1], [2, 3], [1, 2, 3])
    bus.advance(LEASE)
    assert len(bus[3].table.waits.queued) == len(bus.waiting)
    assert not any(map(bus.result, bus.waiting))


def forced_release(bus: Queued) -> None:
    assert bus.ask(2, "space_release", force=2) == {}
    assert set(map(bus.result, bus.waiting)) == {"no_space"}


def space_close(bus: Queued) -> None:
    assert bus.ask(1, "space_close") == {}
    assert set(map(bus.result, bus.waiting)) == {"canceled"}


def more_views_meanwhile(bus: Queued) -> None:
    bus.kill(2)
    for members in [1, 3], [1, 3], [1], [3], [1, 3]:
        bus.view(members)
    bus.all_granted()


def forced_release_meanwhile(bus: Queued) -> None:
    bus.kill(2)
    bus.view([1, 3])
    assert bus.ask(3, "space_release", force=2) == {}
    assert set(map(bus.result, bus.waiting)) == {"no_space"}


def goodbye_with_a_view(bus: Queued) -> None:
    bus[2].service.leaving(bus.now)
    while not bus[2].queue:
        bus.confirm()
        bus[2].service.fire(bus.now)
    bus.sequence()
    bus.deliver(3)
    bus.views([1, 3])
    assert all(map(bus.granted, bus.waiting))


def forced_release_with_a_view(bus: Queued) -> None:
    bus.call(3, "space_release", space="s", force=2)
    bus.sequence()
    bus.deliver(3)
    bus.views([1, 2, 3])
    assert set(map(bus.result, bus.waiting)) == {"no_space"}


EVENTS = (
    holder_dies, holder_leaves, quorum_returns, eviction, forced_release, space_close, more_views_meanwhile,
    forced_release_meanwhile, goodbye_with_a_view, forced_release_with_a_view,
)  # fmt: skip


@pytest.mark.long
@pytest.mark.parametrize("event", EVENTS)
def test_no_turn_grows_with_the_waiting_requests(event: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("dlm.table.turn_budget.TURN_BUDGET", 8 * ITEM_COST)
    monkeypatch.setattr("dlm.table.checksum.NAMES", 8)
    few, many = Queued(150), Queued(600)
    for bus in few, many:
        bus.watch()
        event(bus)
        bus.check_at_rest()
        assert bus[1].table.history.rolling.value == bus[3].table.history.rolling.value
    assert sum(many.turns) < 5 * sum(few.turns)
    assert max(many.turns) < 1.5 * max(few.turns)


@pytest.fixture
def busy() -> Queued:
    """Node 1 is in the middle of a view change."""
    bus = Queued(60)
    bus.kill(2)
    bus.view([1, 3])
    assert bus[1].service.replica.backlog.busy
    return bus


def test_inputs_wait_in_their_order_while_the_lease_is_renewed(busy: Queued) -> None:
    first, second = (busy.lock(node)[0] for node in (3, 1))
    busy.lock(1, b"other", session=2)
    busy.close(1, 2)
    busy.sequence()
    busy.deliver()
    busy.now += 2 * LEASE
    busy.tokens()
    assert busy[1].service.status()["cleaning"]
    assert busy[1].service.lease(1)[1] > busy.now
    busy.all_granted()
    assert busy.granted(first)
    assert busy.result(second) is None
    assert not busy[1].table.own_locks(b"\0other")
    busy.check_at_rest()


def test_the_next_view_finds_all_done(busy: Queued) -> None:
    busy.lock(3)
    busy.sequence()
    busy.deliver()
    busy.views([1], [3], [1, 3])
    busy.all_granted()
    busy.check_at_rest()


def test_holders_hear_of_a_forced_release_at_its_delivery(busy: Queued) -> None:
    busy.call(3, "space_release", space="s", force=2)
    busy.sequence()
    busy.deliver()
    assert (1, "space_lost", {"space": "s", "reason": "released"}) in busy[1].pushes


def test_no_grant_is_told_after_the_notice_of_a_forced_release(busy: Queued) -> None:
    busy.now += 2 * LEASE  # the grace period is over
    busy.tokens()
    assert busy.ask(3, "space_release", force=2) == {}
    assert set(map(busy.result, busy.waiting)) == {"no_space"}


def test_a_forced_release_that_is_refused_leaves_no_lock_without_a_holder(busy: Queued) -> None:
    busy.call(3, "space_release", space="s", force=2)
    for node in 1, 3:  # another release is being decided
        spaces = busy[node].table.spaces
        close = partial(spaces.close, spaces.get("s"), Release(3, 1, 0, 0, (1,)))
        busy[node].service.replica.backlog.then(close)
    busy.sequence()
    busy.deliver()
    busy.advance(2 * LEASE)
    assert (1, "space_lost", {"space": "s", "reason": "released"}) in busy[1].pushes
    assert not busy[1].service.sessions[1].handles
    assert set(map(busy.result, busy.waiting)) == {"canceled"}


def test_the_lease_ends_with_the_quorum_although_the_table_is_busy(busy: Queued) -> None:
    busy.view([1])
    assert busy[1].service.replica.backlog.busy
    assert busy[1].service.lease(1)[1] == 0
    assert (1, "suspended", {}) in busy[1].pushes
    busy.advance(2 * LEASE)
    assert not any(map(busy.result, busy.waiting))


def test_a_second_view_does_not_stop_the_lease_of_a_busy_node(busy: Queued) -> None:
    busy.view([1, 3])
    busy.now += 2 * LEASE
    busy.tokens()
    assert busy[1].service.overtaken
    assert busy[1].service.lease(1)[1] > busy.now


def check_forecasts(monkeypatch: pytest.MonkeyPatch) -> list[bool]:
    """Compare the forecast at each view with the table when it gets there. Returns for each view if it waited."""
    change_lease, enter, entered = OrderedInputs._change_lease, OrderedInputs.enter, OrderedInputs._entered
    forecasts, waited = {}, []
    monkeypatch.setattr(Membership, "__eq__", lambda self, other: self.encode() == other.encode())

    def at_arrival(self: Any, installed: Any, before: Forecast, departed: Any) -> None:
        forecasts[id(installed)] = before
        waited.append(self._node.replica.backlog.busy)
        change_lease(self, installed, before, departed)

    def at_start(self: Any, installed: Any) -> None:
        assert forecasts.pop(id(installed)) == Forecast.of(self._node.replica)
        enter(self, installed)

    def at_end(self: Any, view: Any) -> None:
        assert self._node.after_view == Forecast.of(self._node.replica)
        entered(self, view)

    for name, function in ("_change_lease", at_arrival), ("enter", at_start), ("_entered", at_end):
        monkeypatch.setattr(OrderedInputs, name, function)
    return waited


def slow_down(monkeypatch: pytest.MonkeyPatch, step: int = MS) -> None:
    """A portion is one step, and takes so much virtual time that messages, requests and views come in between."""
    due = DlmService.next_deadline
    monkeypatch.setattr("dlm.table.copies.backlog.PORTION", 1)
    monkeypatch.setattr(
        DlmService,
        "next_deadline",
        lambda self: (self.replica.now // step + 1) * step if self.replica.backlog.busy else due(self),
    )


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 6))
def test_all_rules_hold_with_the_smallest_portions(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    slow_down(monkeypatch)
    assert run(draw(seed, 3, 1_000_000), lock_plugins(seed)).violation is None


@pytest.mark.long
def test_forecasts_come_true_and_all_rules_hold_when_views_overtake_the_table(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    slow_down(monkeypatch, 10 * MS)
    waited = check_forecasts(monkeypatch)
    for seed in 2, 3, 19, 22, 31, 35, 53:
        assert run(draw(seed, 3, 2_000_000), lock_plugins(seed)).violation is None
    assert sum(waited) > 20
