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
