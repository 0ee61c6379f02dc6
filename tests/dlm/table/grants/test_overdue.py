"""An overdue lock is invisible, and is in the way of no operator (M24)."""

from __future__ import annotations

import pytest

from dlm.node.locks.parked_locks import ParkedLocks
from dlm.protocol.modes import NL, PR
from tests.dlm.keeping import KEEP_S, LEASE_S
from tests.dlm.parking import overdue, overdue_lock, parked_lock, until_overdue
from tests.dlm.raw_sessions import Raw, stable_stage
from tests.mutation import fails_with, reverted
from vsync.service import Credentials

NOT_EXPIRED = reverted(ParkedLocks.expire_all, "in list(locks)", "in ()")


def test_its_name_is_free_in_every_listing():
    stage = stable_stage()
    fence = overdue_lock(stage)
    client = Raw(stage, 3)
    assert client.call("show", name=b"r") == client.call("show_fresh", name=b"r") == "unknown"
    assert client.call("ls") == []
    assert client.call("summary", name=b"r")["holders"] == []
    why = client.call("why", name=b"r")
    assert (why["state"], why["held"]) == ("free", [])
    status, drain = client.call("stats"), Raw(stage, 1).call("drain")
    assert (status["kept"], status["parked"], drain["kept"], drain["held"]) == (0, 0, 0, [])
    assert Raw(stage, 2).resume()["fence"] == fence, "a look must not expire it"
    assert [each["fence"] for each in client.call("show", name=b"r")["holders"]] == [fence]


def test_a_name_with_other_locks_looks_as_if_it_had_expired():
    stage = stable_stage()
    client = Raw(stage, 3)
    fence = client.lock(mode=NL)["fence"]
    overdue_lock(stage)
    row = client.call("show", name=b"r")
    assert (row["mode"], row["fence"], row["value_valid"], len(row["holders"])) == ("NL", fence, False, 1)
    assert [each["fence"] for each in client.call("why", name=b"r")["held"]] == [fence]


def test_an_observer_sees_a_leader_go_when_its_lock_becomes_overdue():
    stage = stable_stage()
    leader, observer = stage.program(1, remote=True), stage.program(3)
    term = stage.call(leader, leader.client.election("e", keep=True).campaign)
    changes = aiter(observer.client.election("e").changes())

    async def change():
        return await anext(changes)

    assert stage.call(observer, change).term == term.fence
    gone = stage.begin(observer, change)
    leader.kill()
    stage.until(lambda: overdue(stage) or gone.ended(), 4 * KEEP_S)
    assert not gone.ended()
    began = stage.cluster.now
    assert stage.result(gone) is None
    assert gone.ended_at - began < LEASE_S


def test_a_semaphore_whose_holders_are_overdue_can_have_another_size():
    stage = stable_stage()
    holder, other = stage.program(1, remote=True), stage.program(3)
    permit = stage.call(holder, holder.client.semaphore("s", 2, keep=True).acquire)
    assert permit.valid
    holder.kill()
    until_overdue(stage, 1)
    assert stage.call(other, other.client.semaphore("s", 1).try_acquire).valid


# -- breaks


def breaks(stage, **more):
    operator = stage.program(3)
    return stage.begin(operator, lambda: operator.client.break_lock("r", **more))


@fails_with(NOT_EXPIRED)
def test_it_cannot_be_resumed_after_a_break_which_does_not_report_it():
    stage = stable_stage()
    overdue_lock(stage)
    assert stage.result(breaks(stage)) == ()
    assert Raw(stage, 2).resume() == "unknown"


def test_a_break_spares_nl_locks_and_those_with_another_token():
    stage = stable_stage()
    first, second = overdue_lock(stage, PR), overdue_lock(stage, PR, number=2)
    third = overdue_lock(stage, NL, number=3)
    stage.result(breaks(stage, fence=first))
    assert {lock.fence for lock in stage.parked()} == {second, third}
    stage.result(breaks(stage))
    assert {lock.fence for lock in stage.parked()} == {third}


def test_a_break_waits_for_a_parked_lock_and_does_not_claim_its_expiry():
    stage = stable_stage()
    parked_lock(stage)
    began, call = stage.cluster.now, breaks(stage)
    assert stage.result(call) == ()
    assert call.ended_at - began > KEEP_S
    assert Raw(stage, 2).resume() == "unknown"


def test_a_break_reports_a_parked_lock_that_it_has_taken_after_the_resume():
    stage = stable_stage()
    fence, call = parked_lock(stage), breaks(stage)
    stage.cluster.advance(LEASE_S)
    Raw(stage, 2).resume()
    assert [(each.fence, each.node) for each in stage.result(call)] == [(fence, 2)]


# -- lockspaces


CHANGES = {
    "release": ("space_release", {}),
    "forced release": ("space_release", {"force": 2}),
    "fencing": ("space_set", {"fencing": True}),
    "recovery": ("space_set", {"recovery": True}),
}


def with_lockspace():
    stage = stable_stage()
    owner = Raw(stage, 3)
    owner.call("space_create", space="s", answer="stable")
    overdue_lock(stage, space="s")
    return stage, owner


@fails_with(NOT_EXPIRED)
@pytest.mark.parametrize("change", CHANGES)
def test_a_change_of_its_lockspace_expires_it_first(change):
    stage, owner = with_lockspace()
    elsewhere = overdue_lock(stage)
    verb, args = CHANGES[change]
    assert isinstance(owner.call(verb, space="s", **args), dict)
    assert [lock.fence for lock in stage.parked()] == [elsewhere]


@pytest.mark.parametrize("change", CHANGES)
def test_a_change_without_permission_leaves_it(change):
    stage, _ = with_lockspace()
    stranger = Raw(stage, 3)
    stranger.call("stats")
    stage.locks.lockers[3].sessions[stranger.end.number].who = Credentials(1, 1234, 1234, "stranger")
    verb, args = CHANGES[change]
    assert stranger.call(verb, space="s", **args) == "permission"
    stage.cluster.advance(LEASE_S / 4)
    assert stage.parked()


def test_other_options_leave_it():
    stage, owner = with_lockspace()
    assert owner.call("space_set", space="s", lock_delay_ms=10)["lock_delay_ms"] == 10
    assert stage.parked()


@fails_with(NOT_EXPIRED)
def test_it_does_not_keep_the_options_of_the_file_from_a_saved_table():
    stage = stable_stage()
    overdue_lock(stage)
    stage.stop_together(1, 2, 3)
    stage.configure_default(recovery=True)
    stage.start(1, 2, 3)
    stage.until(stage.grants)
    assert stage.locks.lockers[3].table.spaces.by_name["default"].options.recovery
