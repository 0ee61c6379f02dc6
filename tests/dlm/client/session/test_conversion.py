"""The conversion of a kept lock races with the move or the loss of that lock."""

from __future__ import annotations

import dlm
from dlm.client.session.conversion import Conversion
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage


def blocked_conversion(stage, remote):
    """A reader at node 1 asks to convert its kept lock to EX, and waits behind a reader at node 2."""
    holder, held = stage.holder(remote, mode="PR")
    stage.holder(remote=False, mode="PR", keep=None, node=2)
    conversion = stage.begin(holder, lambda: held.convert("EX"))
    stage.cluster.advance(LEASE_S / 4)
    assert not conversion.ended()
    return holder, held, conversion


def refused_conversion(stage):
    """Node 1 was evicted and is back. It refuses a conversion as busy, because a RESUME is still in flight."""
    holder, held = stage.holder(remote=False)
    stage.cluster.partition({2, 3})
    stage.until(stage.parked)
    stage.cluster.heal()
    stage.until(lambda: held._record.kept.asking)
    let_go = stage.delay_messages(1)
    conversion = stage.begin(holder, lambda: held.convert("PR"))
    stage.cluster.advance(LEASE_S / 4)
    assert not conversion.ended()
    return holder, held, conversion, let_go


def test_a_conversion_is_repeated_if_it_meets_a_resume_in_the_same_session():
    stage = KeepStage()
    _, held, conversion, let_go = refused_conversion(stage)
    let_go()
    assert stage.result(conversion) is None
    assert held.valid
    assert held.mode.name == "PR"


def test_a_conversion_that_meets_a_resume_is_not_called_busy_if_the_lock_is_released():
    """The program must not get ``LockBusy`` because of an operation that it never began."""
    stage = KeepStage()
    holder, held, conversion, _ = refused_conversion(stage)
    stage.begin(holder, held.release)
    assert isinstance(stage.result(conversion), dlm.NotConnected)


def test_a_conversion_fails_if_its_refusal_is_read_after_the_lock_was_lost():
    """The keeper has dropped the lock by then, so the call would wait for it forever."""
    stage = KeepStage()
    holder, held, conversion = blocked_conversion(stage, remote=False)
    keeper = held._record.kept.keeper
    holder.channel.cut = True  # the program reads its lease page, but no frames
    stage.cluster.partition({2, 3})
    stage.cluster.advance(KEEP_S + 2 * LEASE_S)
    stage.cluster.heal()
    stage.until(lambda: not keeper.locks)
    assert not conversion.ended()

    holder.channel.cut = False
    holder.channel._down.go_on()
    assert isinstance(stage.result(conversion), dlm.LockLost)
    assert not held.valid


def test_a_conversion_fails_if_the_lock_is_lost_just_after_the_keeper_has_checked_it(monkeypatch):
    """Another thread notices the loss. The keeper drops the lock in the same pass, and never checks it again."""
    stage = KeepStage()
    holder, held, conversion = blocked_conversion(stage, remote=True)
    holder.reset(goes_to=None)
    stage.cluster.advance(LEASE_S / 4)
    assert not conversion.ended()
    follow = Conversion.follow

    def follow_then_lose(self, handle, kept):
        follow(self, handle, kept)
        kept.lose("daemon_gone")

    monkeypatch.setattr(Conversion, "follow", follow_then_lose)
    holder.client._connection.keeper.attend(held._record.kept)  # it does not poll a lock that waits for its RESUME
    assert isinstance(stage.result(conversion), dlm.LockLost)
    assert not held.valid
