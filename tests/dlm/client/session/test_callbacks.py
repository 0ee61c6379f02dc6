"""A program that only has callbacks learns of each loss, and in time."""

import asyncio
import sys
import threading

import pytest

from dlm import Lockspace, Mode
from tests.waiting import until

ENDINGS = pytest.mark.parametrize("ending", [SystemExit, KeyboardInterrupt, asyncio.CancelledError])


def slowly(told):
    """Return an ``on_lost`` that is not done before a caller that does not wait for it."""
    return lambda _, reason: threading.Event().wait(0.05) or told.append(reason)


def test_a_lockspace_reports_once_that_its_lease_has_run_out(channel, locks):
    lost = []
    channel.page = (1, channel.now + 10_000)
    with Lockspace(locks, poll=True, on_lost=lambda *what: lost.append(what)) as space:
        lkid = space.lock_wait(Mode.EX, "x").lkid
        channel.now += 10_000
        until(space.dispatch, "on_lost")
        channel.push("lost", h=lkid, reason="evicted")
        space.dispatch()
        assert lost == [(lkid, "lease")]


def test_a_grant_that_comes_before_its_lease_is_lost_only_if_none_follows(channel, locks):
    lost = []
    with Lockspace(locks, poll=True, on_lost=lambda *what: lost.append(what)) as space:
        old = space.lock_wait(Mode.EX, "old").lkid
        channel.page = (1, 0)
        new = space.lock_wait(Mode.EX, "new").lkid
        until(space.dispatch, "on_lost of the old lock")
        assert lost == [(old, "lease")]
        channel.now += 1_000_000
        until(space.dispatch, "on_lost of the new lock")
        assert lost == [(old, "lease"), (new, "lease")]


def test_a_lockspace_reports_an_eviction_before_the_next_grant(channel, locks):
    told = []
    with Lockspace(locks, on_lost=slowly(told)) as space:
        space.lock_wait(Mode.EX, "old")
        channel.page = (2, channel.page[1])
        space.lock_wait(Mode.EX, "new")
        assert told == ["evicted"]


@pytest.mark.parametrize("call", ["acquire", "acquire_all"])
def test_a_client_reports_an_eviction_before_the_next_grant(channel, locks, call):
    told = []
    channel.script["lock_all"] = lambda args: {"locks": [{"h": args["h"], **channel.grant({"mode": Mode.EX})}]}
    locks.acquire("old", on_lost=slowly(told))
    channel.page = (2, channel.page[1])
    with getattr(locks, call)("new"):
        assert told == ["evicted"]


def test_a_loss_that_overtakes_the_grant_is_reported_after_it(channel, locks):
    seen = []
    channel.script["lock"] = lambda args: channel.PENDING
    with Lockspace(locks, poll=True, on_lost=lambda _, reason: seen.append(reason)) as space:
        lkid = space.lock(Mode.EX, "x", ast=lambda _: seen.append("ast")).lkid
        channel.push("lost", h=lkid, reason="released")
        channel.answer(lkid, channel.grant({"mode": Mode.EX}))
        space.dispatch()
        assert seen == ["ast", "released"]


@ENDINGS
def test_no_exception_ends_the_callbacks_of_a_lockspace(locks, ending):
    def end(_):
        raise ending

    seen = []
    with Lockspace(locks) as space:
        space.lock(Mode.EX, "x", ast=end)
        space.lock(Mode.EX, "y", ast=seen.append)
        until(lambda: seen, "the next callback")


@ENDINGS
def test_no_exception_ends_the_callbacks_of_a_client(channel, locks, ending):
    def end(*_):
        raise ending

    seen = []
    locks.acquire("x", on_lost=end)
    locks.acquire("y", on_lost=lambda _, reason: seen.append(reason))
    channel.end("connection reset")
    until(lambda: seen == ["daemon_gone"], "the next callback")


def test_an_exit_in_the_callback_of_a_future_does_not_reach_the_reader(channel, locks, caplog):
    channel.script["lock"] = lambda args: channel.PENDING
    with Lockspace(locks) as space:
        lksb = space.lock(Mode.EX, "x")
        lksb.future.add_done_callback(sys.exit)
        channel.answer(lksb.lkid, channel.grant({"mode": Mode.EX}))
        assert "a callback failed" in caplog.text
