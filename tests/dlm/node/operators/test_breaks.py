"""A broken lock goes to others only when its holder cannot take it for valid any more."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

import pytest

from dlm.protocol import idle_page
from dlm.protocol.modes import EX, NL, PR
from tests.dlm.bus import CLIENT, LEASE, MS, Bus
from tests.dlm.caching import DEFAULT, ON_PURPOSE, again, done, holders, idle
from tests.dlm.holding import hold

BROKEN, GONE = {"outcome": "broken"}, {"outcome": "gone"}


def ask(bus, h, fence, at=2, by=2, name=b"R", **more):
    bus.rid += 1
    args = {"name": name, "node": 1, "session": 1, "h": h, "fence": fence, **more}
    bus.requests[bus.rid] = bus[at], by, "break", args
    bus[at].service.request(by, bus.rid, "break", args, bus.now)
    return bus.rid


def has_lease(bus, session=1):
    return bus[1].service.lease(session)[1] > bus.now


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("at", [1, 2])
def test_a_confirmed_break_takes_no_time_and_is_in_every_history(at, shared):
    bus = Bus()
    h, fence = hold(bus)
    waiter, _ = bus.lock(3 if shared else 1, session=2, valblk=True)
    bus.run()
    assert done(bus, ask(bus, h, fence, at)) == BROKEN
    assert bus[1].pushes == [(1, "lost", {"h": h, "reason": "broken"})]
    assert not bus.granted(waiter)
    done(bus, bus.call(1, "confirm_break", h=h))
    assert bus.result(waiter)["fence"] > fence
    assert not bus.result(waiter)["value_valid"]
    assert done(bus, ask(bus, h, fence, at)) == BROKEN, "a repeated request"
    for node in (1, 2, 3):
        events = done(bus, bus.call(node, "history", name=b"R"))["events"]
        said = [(each["fence"], each["code"]) for each in events if each["what"] == "broken"]
        assert said == [(fence, f"by uid 0 (client, pid 100) at n{at}")]
    assert len({bus[node].service.status()["checksum"] for node in (1, 2, 3)}) == 1


@pytest.mark.parametrize("marks", [False, True])
def test_a_stopped_holder_has_a_mark_or_no_lease(marks):
    bus = Bus()
    if marks:
        bus.call(1, "reads_marks")
    h, fence = hold(bus)
    waiter, _ = bus.lock(3)
    bus.run()
    done(bus, ask(bus, h, fence))
    bus.advance(LEASE - MS)
    assert not bus.granted(waiter)
    bus.advance(MS)
    assert bus.granted(waiter)
    assert has_lease(bus) == (idle_page.occupant(bus.page(1), h) == -h) == marks
    assert has_lease(bus, 2)
    bus.call(1, "unlock", h=h)
    assert has_lease(bus)


def test_nothing_overwrites_a_mark():
    bus = Bus()
    bus.call(1, "reads_marks")
    h, fence = hold(bus)
    done(bus, ask(bus, h, fence))
    bus.h = h + idle_page.SLOTS - 1
    second = hold(bus, b"S", **ON_PURPOSE)
    done(bus, ask(bus, *second, name=b"S"))
    assert idle_page.occupant(bus.page(1), h) == -h
    bus.call(1, "confirm_break", h=h)
    bus.advance(LEASE)
    assert not has_lease(bus), "the second lock has no mark"


def test_a_mark_takes_the_cached_lock_of_its_slot_back():
    bus = Bus()
    bus.call(1, "reads_marks")
    bus.h = idle(bus, b"S")[0] + idle_page.SLOTS - 1
    done(bus, ask(bus, *hold(bus)))
    assert "fence" in done(bus, bus.lock(2, b"S", noqueue=True)[0])


@pytest.mark.parametrize("how", [DEFAULT, ON_PURPOSE])
def test_of_a_cached_lock_only_the_named_use_is_broken(how):
    bus = Bus()
    if how is ON_PURPOSE:
        done(bus, bus.lock(3, mode=NL)[0])
    h, fence = idle(bus, how=how)
    assert again(bus, h, 3)
    assert done(bus, ask(bus, h, fence)) == GONE
    assert done(bus, ask(bus, h, fence + 3)) == BROKEN
    assert not idle_page.end_use(bus.page(1), h)


@pytest.mark.parametrize("ends_first", [False, True])
def test_a_persistent_lock_leaves_no_orphan(ends_first):
    bus = Bus()
    lock = hold(bus, persistent=True)
    if ends_first:
        bus.close(1)
    assert done(bus, ask(bus, *lock)) == BROKEN
    bus.close(1)
    assert "fence" in done(bus, bus.lock(2, noqueue=True)[0])
    assert not bus[1].service.sessions.orphans
    assert not bus[1].service.own_leases


def test_a_broken_holder_writes_no_value():
    bus = Bus()
    h, fence = hold(bus)
    done(bus, bus.lock(2, mode=NL)[0])
    done(bus, ask(bus, h, fence))
    assert done(bus, bus.call(1, "unlock", h=h, valblk=True, value=b"late")) == "unknown"
    got = done(bus, bus.lock(2, valblk=True)[0])
    assert (got["value"], got["value_valid"]) == (b"", False)


def test_a_conversion_ends_with_its_lock_and_other_readers_stay():
    bus = Bus()
    h, fence = hold(bus, mode=PR)
    done(bus, bus.lock(3, mode=PR)[0])
    conversion = bus.call(1, "convert", h=h, mode=EX)
    done(bus, ask(bus, h, fence))
    bus.call(1, "confirm_break", h=h)
    assert done(bus, conversion) == "canceled"
    assert [each["node"] for each in holders(bus)] == [3]


def test_the_lock_delay_counts():
    bus = Bus()
    done(bus, bus.call(1, "space_set", space="default", lock_delay_ms=500))
    h, fence = hold(bus)
    done(bus, ask(bus, h, fence))
    bus.call(1, "confirm_break", h=h)
    waiter, _ = bus.lock(2)
    bus.advance(499 * MS)
    assert not bus.granted(waiter)
    bus.advance(MS)
    assert bus.granted(waiter)


@pytest.mark.parametrize(("uid", "outcome"), [(7, BROKEN), (8, "permission"), (0, BROKEN)])
def test_users_break_their_own_locks_at_other_nodes(uid, outcome):
    bus = Bus()
    bus[1].service.open(1, replace(CLIENT, uid=7), bus.now)
    bus[2].service.open(2, replace(CLIENT, uid=uid), bus.now)
    assert done(bus, ask(bus, *hold(bus))) == outcome
    assert bool(bus[1].pushes) == (outcome == BROKEN)


@pytest.mark.parametrize(
    ("daemon_at", "operator_key", "outcome"),
    [(1, None, "permission"), (2, None, BROKEN), (2, False, "permission"), (3, True, BROKEN)],
)
def test_only_the_callers_node_decides_who_is_an_operator(daemon_at, operator_key, outcome):
    bus = Bus()
    host = bus[daemon_at].service.host
    host.config = replace(host.config, uid=998)
    bus[2].service.open(2, replace(CLIENT, uid=998, operator_key=operator_key), bus.now)
    assert done(bus, ask(bus, *hold(bus))) == outcome


def test_views():
    bus = Bus()
    lock = hold(bus)
    rid = ask(bus, *lock)
    bus.view([2, 3])
    bus.view([1])
    assert done(bus, rid) == {"outcome": "again"}
    assert done(bus, ask(bus, *lock)) == GONE
    assert done(bus, ask(bus, *lock, at=1)) == "no_quorum"


def test_a_broken_holder_writes_no_value_by_a_conversion():
    bus = Bus()
    h, fence = hold(bus)
    done(bus, bus.lock(2, mode=NL)[0])
    done(bus, ask(bus, h, fence))
    conversion = done(bus, bus.call(1, "convert", h=h, mode=NL, valblk=True, value=b"late"))
    bus.call(1, "confirm_break", h=h)
    got = done(bus, bus.lock(2, valblk=True)[0])
    assert (got["value"], got["value_valid"], conversion) == (b"", False, "unknown")


@pytest.mark.parametrize("request_for", [Bus.lock, partial(Bus.lock, persistent=True), Bus.lock_all])
@pytest.mark.parametrize("end", ["eviction", "space_release", "space_close", "purge"])
def test_a_break_does_not_hit_the_next_lock_with_that_number(end, request_for):
    bus = Bus()
    done(bus, bus.call(1, "space_create", space="s", lock_delay_ms=4 * LEASE // MS))
    h, fence = hold(bus, space="s")
    assert done(bus, ask(bus, h, fence, at=1, by=1, space="s")) == BROKEN
    bus.call(1, "confirm_break", h=h)
    if end == "eviction":
        for members in [1], [2, 3], [1, 2, 3]:
            bus.view(members)
    else:
        bus.call(1, end, space="s", force=2, pid=CLIENT.pid)
    bus.run()
    bus.h = h - 1
    rid, _ = request_for(bus, 1, b"new")
    bus.advance(6 * LEASE, LEASE // 2)
    assert bus.granted(rid)
    assert done(bus, bus.lock(2, b"new", noqueue=True)[0]) == "again"
