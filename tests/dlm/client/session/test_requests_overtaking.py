"""A second thread acts just before a request of the first one is sent."""

import contextlib

import pytest

import dlm
from dlm import Lockspace, Mode


@pytest.fixture
def before(channel, in_thread):
    """``before(verb, call)`` lets another thread make the call when ``verb`` is about to be sent."""

    def arrange(verb, call):
        started = []

        def hook(send):
            def hooked(service, sent, *args, **more):
                if sent == verb and not started:
                    started.append(None)
                    started[0] = in_thread(call)
                    started[0].join(0.1)  # it may have to wait for the first thread
                send(service, sent, *args, **more)

            return hooked

        channel.request, channel.post = hook(channel.request), hook(channel.post)
        return lambda: started[0].outcome()

    return arrange


def test_the_close_of_a_lockspace_releases_a_lock_that_is_being_requested(channel, locks, before):
    space = Lockspace(locks)
    outcome = before("lock", space.close)
    space.lock(Mode.EX, "x")
    outcome()
    assert channel.verbs() == ["lock", "unlock"]


def test_a_cancel_follows_the_conversion_that_it_withdraws(channel, locks, before):
    with Lockspace(locks) as space:
        lkid = space.lock_wait(Mode.PR, "x").lkid
        channel.script["convert"] = lambda args: channel.PENDING
        outcome = before("convert", lambda: space.cancel(lkid))
        space.convert(lkid, Mode.EX)
        outcome()
        assert channel.verbs() == ["lock", "convert", "cancel"]


def test_a_cancel_does_not_withdraw_the_next_conversion(channel, locks, before):
    def convert_again():
        channel.answer(lkid, channel.grant({"mode": Mode.PW}))
        space.convert(lkid, Mode.EX)

    with Lockspace(locks) as space:
        lkid = space.lock_wait(Mode.PR, "x").lkid
        channel.script["convert"] = lambda args: channel.PENDING
        space.convert(lkid, Mode.PW)
        outcome = before("cancel", convert_again)
        space.cancel(lkid)
        outcome()
        assert channel.verbs() == ["lock", "convert", "cancel", "convert"]


def test_a_conversion_that_gives_up_does_not_withdraw_the_next_one(channel, locks, before, impatient):
    def convert_again():
        channel.answer(held._serial, channel.grant({"mode": Mode.PW}))
        channel.script["convert"] = channel.grant
        with contextlib.suppress(dlm.LockBusy):
            held.convert(Mode.EX)

    held = locks.acquire("x", Mode.PR)
    channel.script["convert"] = lambda args: channel.PENDING
    outcome = before("cancel", convert_again)
    with pytest.raises(dlm.LockTimeout):
        held.convert(Mode.PW, timeout=0.01)
    outcome()
    assert channel.verbs() == ["lock", "convert", "cancel"]


def test_no_lock_is_acquired_while_its_lockspace_is_being_closed(locks, before):
    one, two = locks.space("web"), locks.space("web")
    outcome = before("space_close", lambda: two.acquire("x"))
    one.close()
    with pytest.raises(dlm.LockLost, match="closed its lockspace"):
        outcome()
    assert locks.space("web").acquire("x").valid


def test_other_lockspaces_go_on_while_one_is_being_closed(locks, before):
    outcome = before("space_close", lambda: locks.acquire("x"))
    locks.space("web").close()
    assert outcome().valid
