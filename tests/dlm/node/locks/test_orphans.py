"""An adoption that its client does not get leaves the persistent lock in place."""

from __future__ import annotations

import pytest

from dlm.protocol.modes import PR
from tests.dlm.bus import LEASE, MS, Bus
from tests.dlm.caching import done
from tests.dlm.orphaned import ROOT, left, names, orphans_in_table

WAYS = {
    "timeout": lambda bus, h: bus.advance(20 * MS),
    "cancel": lambda bus, h: bus.call(1, "cancel", h=h),
    "unlock": lambda bus, h: bus.call(1, "unlock", h=h),
    "unlock_all": lambda bus, h: bus.unlock_all(1, h, 1),
}


def with_orphan(shared=True):
    bus = Bus()
    left(bus, ROOT, b"R", shared=shared)
    return bus


def check_it_has_stayed(bus):
    bus.advance(LEASE + 100 * MS)
    assert (names(bus), orphans_in_table(bus, b"R")) == ([b"\0R"], 1)
    assert done(bus, bus.lock(2, noqueue=True)[0]) == "again"
    assert done(bus, bus.lock(1, orphan=True, valblk=True)[0])["value_valid"]
    assert not names(bus)
    assert all(bus.result(rid) is not None for rid in bus.requests)
    bus.check_at_rest()


@pytest.mark.parametrize("way", WAYS)
def test_an_adoption_with_a_deferred_reply_is_withdrawn(way):
    bus = with_orphan()
    bus.kill(3)
    bus.view([1, 2])
    rid, h = bus.lock(1, orphan=True, timeout_us=10 * MS)
    bus.run()
    WAYS[way](bus, h)
    assert done(bus, rid) == ("timeout" if way == "timeout" else "canceled")
    check_it_has_stayed(bus)


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize(("how", "code"), [({"timeout_us": MS}, "timeout"), ({"no_quorum": "fail"}, "no_quorum")])
def test_an_adoption_gives_up_without_quorum(how, code, shared):
    bus = with_orphan(shared)
    bus.now += 2 * LEASE  # without a lease a private name takes a message, too
    rid, _ = bus.lock(1, orphan=True, **how)
    for node in (1, 2, 3):
        bus.view([node])
    bus.advance(2 * MS)
    assert bus.result(rid) == code
    bus.view([1, 2, 3])
    check_it_has_stayed(bus)


@pytest.mark.parametrize("shared", [False, True])
def test_the_caller_of_a_withdrawn_adoption_waits_for_the_orphan_like_any_other(shared):
    bus = with_orphan(shared)
    for node in (1, 2, 3):
        bus[node].service.table.context.publishes = True  # the views of this rig name no release
    rid, h = bus.lock(1, orphan=True, owner=7)
    assert "fence" in done(bus, rid)
    bus.call(1, "unlock", h=h, keep=True)
    rid, _ = bus.lock(1, owner=7, timeout_us=50 * MS)
    bus.advance(100 * MS)
    assert done(bus, rid) == "timeout"


@pytest.mark.parametrize("shared", [False, True])
def test_a_withdrawal_crosses_the_reply(shared):
    bus = with_orphan(shared)
    rid, h = bus.lock(1, orphan=True)
    assert "fence" in done(bus, rid)
    bus.call(1, "unlock", h=h, keep=True)
    check_it_has_stayed(bus)


@pytest.mark.parametrize("wrong", [{"mode": PR}, {"name": b"S"}])
def test_a_withdrawn_adoption_that_finds_nothing_leaves_nothing(wrong):
    bus = with_orphan()
    bus.call(1, "unlock", h=bus.lock(1, orphan=True, **wrong)[1])
    check_it_has_stayed(bus)


def test_an_orphan_keeps_its_number_until_it_is_gone():
    bus = with_orphan()
    _, h = bus.lock(1, orphan=True)
    done(bus, bus.call(1, "unlock", h=h))

    def reuse():
        return done(bus, bus.call(1, "lock", h=h, name=b"S", mode=PR))

    assert reuse() == "exists"
    bus.call(1, "purge")
    assert reuse() == "exists", "its release was on the way"
    assert "fence" in reuse()
