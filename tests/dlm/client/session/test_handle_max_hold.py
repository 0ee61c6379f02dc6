"""``max_hold`` on each method of the blocking client. ``tests/dlm/node/test_hold_limits.py`` has whole clusters."""

import math
from datetime import timedelta

import pytest

import dlm
from tests.waiting import until

SECOND = 1_000_000
LIMIT_S = 0.25  #: shorter than the lease of the channel
CALLS = {
    "acquire": lambda locks, **more: locks.acquire("x", **more),
    "try_lock": lambda locks, **more: locks.try_lock("x", **more),
    "acquire_all": lambda locks, **more: locks.acquire_all("x", "y", **more),
    "try_all": lambda locks, **more: locks.try_all("x", "y", **more),
    "lock": lambda locks, **more: locks.lock("x", **more),
    "reentrant": lambda locks, **more: locks.lock("x", reentrant=True, **more),
    "exclusive": lambda locks, **more: locks.exclusive("x", **more),
    "shared": lambda locks, **more: locks.shared("x", **more),
    "all": lambda locks, **more: locks.all("x", "y", **more),
}


@pytest.fixture(autouse=True)
def node_with_limits(channel):
    def grant(args):
        return channel.grant(args) | ({"max_hold_us": args["max_hold_us"]} if "max_hold_us" in args else {})

    def grant_all(args):
        rows = enumerate(args["locks"], args["h"])
        return {"locks": [grant(args | {"h": h, "mode": mode}) | {"h": h} for h, (_, mode) in rows]}

    channel.script.update(lock=grant, lock_all=grant_all)


@pytest.mark.parametrize("call", CALLS)
def test_the_end_of_the_block_reports_an_expired_limit(channel, locks, call):
    def hang():
        with CALLS[call](locks, max_hold=timedelta(seconds=LIMIT_S)) as held:
            channel.now += int(LIMIT_S * SECOND) - 1
            assert held.valid
            assert held.remaining_hold == 1 / SECOND
            channel.now += 1

    with pytest.raises(dlm.LockLost, match="longer than its max_hold") as lost:
        hang()
    assert lost.value.reason == "max_hold"


def test_on_lost_is_called_without_any_news_from_the_node(channel, locks):
    reasons = []
    held = locks.acquire("x", max_hold=0.01, on_lost=lambda held, reason: reasons.append(reason))
    channel.now += SECOND // 100
    assert held.wait_lost(10)
    until(lambda: reasons)
    assert reasons == ["max_hold"]


def test_an_infinite_limit_is_none(locks):
    with locks.lock("x", max_hold=math.inf) as held:
        assert held.remaining_hold is None


@pytest.mark.parametrize("call", ["acquire", "lock", "all"])
@pytest.mark.parametrize(
    ("wrong", "error"),
    [(0, ValueError), (-1, ValueError), (math.nan, ValueError), (True, TypeError), ("5", TypeError)],
)
def test_a_wrong_limit_is_refused(locks, call, wrong, error):
    with pytest.raises(error, match="max_hold must be"):
        CALLS[call](locks, max_hold=wrong)
