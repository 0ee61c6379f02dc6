"""A node takes cached locks back without their clients, so that an idle lock looks like a free one."""

from __future__ import annotations

import random

import pytest

from dlm.node.inspection import listing
from dlm.node.locks import cached_locks
from dlm.node.locks.cached_locks import CACHED_FOR_US
from dlm.protocol import idle_page
from dlm.protocol.modes import EX, NL, PR
from dlm.table.messages import key_of
from tests.dlm.asking import ask
from tests.dlm.bus import CLIENT, LEASE, MS, Bus
from tests.dlm.caching import ON_PURPOSE, again, done, holders, idle
from tests.dlm.two_nodes import TwoNodes


def handles(bus: Bus) -> list[int]:
    return bus[1].service.sessions[1].handles.numbers()


@pytest.mark.parametrize("node", [1, 2])
def test_an_idle_lock_costs_the_next_holder_no_more_messages_than_a_free_name(node: int) -> None:
    counts = []
    for released in (True, False):
        bus = Bus()
        h, _ = idle(bus)
        if released:
            bus.call(1, "unlock", h=h)
        assert done(bus, bus.lock(node, session=2, noqueue=True)[0])["value_valid"]
        assert not again(bus, h)
        assert not bus[1].pushes
        counts.append(bus.submitted)
    assert counts[0] == counts[1]


@pytest.mark.parametrize("node", [1, 2])
@pytest.mark.parametrize("converted", [False, True])
def test_a_holder_is_shown_with_the_fence_and_the_age_of_its_present_use(node: int, converted: bool) -> None:
    bus = Bus()
    h, fence = idle(bus)
    bus.advance(500 * MS)
    assert again(bus, h, 5)
    began = bus.now
    if converted:
        assert done(bus, bus.call(1, "convert", h=h, mode=PR))["fence"] == fence + 5
    bus.advance(200 * MS)
    (holder,) = holders(bus, node)
    assert (holder["fence"], holder["since_us"], holder["cached"]) == (fence + 5, began, False)


@pytest.mark.parametrize("first", [1, 2])
@pytest.mark.parametrize("met_by", ["question", "try", "conversion", "question in a handover"])
def test_every_node_shows_the_present_use_of_a_shared_name(first: int, met_by: str) -> None:
    bus = Bus()
    h, fence = idle(bus, how=ON_PURPOSE)
    bus.advance(500 * MS)
    assert again(bus, h, 5)
    began = bus.now
    bus.advance(200 * MS)
    bus.lock(3, mode=NL)
    if met_by == "question in a handover":
        bus.sequence(3)
        bus.deliver(1)
        assert bus.result(bus.call(1, "show", name=b"R", local=True))["state"] == "handover"
    bus.run()
    if met_by == "try":
        done(bus, bus.lock(2, noqueue=True)[0])
    if met_by == "conversion":
        done(bus, bus.call(1, "convert", h=h, mode=PR))
    for node in (first, 1, 2, 3, 2):
        holder = ask(bus, node, "show")["holders"][0]
        assert (holder["fence"], holder["since_us"], holder["cached"]) == (fence + 5, began, False)
    copies = [listing.local_row(bus[node].table, key_of("default", b"R")) for node in (1, 2, 3)]
    assert [row["holders"][0]["fence"] for row in copies] == [fence] * 3, "that of the first use"
    done(bus, bus.call(1, "convert", h=h, mode=NL))
    higher = done(bus, bus.call(1, "convert", h=h, mode=EX))["fence"]
    assert holders(bus, first)[-1]["fence"] == higher


@pytest.mark.parametrize("first", [1, 2])
def test_why_has_the_present_use_of_a_shared_name(first: int) -> None:
    bus = Bus()
    done(bus, bus.lock(3, mode=NL)[0])
    h, fence = idle(bus, how=ON_PURPOSE)
    bus.advance(500 * MS)
    assert again(bus, h, 5)
    bus.advance(200 * MS)
    for node in (first, 1, 2):
        holder = ask(bus, node, "why")["held"][0]
        assert holder["fence"] == fence + 5
        assert 200 * MS <= holder["held_us"] < 500 * MS
    done(bus, bus.lock(3)[0])
    assert ask(bus, 3, "why")["waits"][0]["by"][0]["fence"] == fence + 5


def test_a_node_forgets_the_uses_of_released_locks() -> None:
    bus = Bus()
    done(bus, bus.lock(2, mode=NL)[0])
    for _ in range(10):
        h, fence = idle(bus, how=ON_PURPOSE)
        assert again(bus, h)
        assert ask(bus, 2, "show")["fence"] == fence + 1
        done(bus, bus.call(1, "unlock", h=h))
    assert len(bus[1].service.cached.uses) == 1


def test_a_lock_that_was_taken_back_before_its_grant_is_not_shown_as_cached() -> None:
    bus = Bus()
    _, first = bus.lock(1)
    bus.lock(1, **ON_PURPOSE)
    bus.run()
    holders(bus)
    done(bus, bus.call(1, "unlock", h=first))
    assert [holder["cached"] for holder in holders(bus)] == [False]


def test_old_locks_expire_and_those_in_use_stay() -> None:
    bus = Bus()
    (unused, _), (used, _) = idle(bus), idle(bus, b"S")
    assert again(bus, used)
    bus.advance(CACHED_FOR_US - 100 * MS)
    assert handles(bus) == [unused, used]
    assert bus[1].service.status()["handles"] == 1
    bus.advance(200 * MS)
    assert handles(bus) == [used]
    assert not idle_page.end_use(bus.page(1), used)


def test_the_oldest_go_when_a_node_has_too_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cached_locks, "MOST", 2)
    bus = Bus(1)
    made = [idle(bus, name)[0] for name in (b"R", b"S", b"T")]
    assert handles(bus) == made[1:]


def test_a_lock_goes_when_another_one_needs_its_slot() -> None:
    bus = Bus(1)
    old, _ = idle(bus)
    bus.h += idle_page.SLOTS - 2
    idle(bus, b"S")
    assert handles(bus) == [old + idle_page.SLOTS]


@pytest.mark.parametrize("released", [False, True])
def test_the_forgotten_locks_of_a_reader_do_not_pile_up(released: bool) -> None:
    """They would reach the limit of locks on one name."""
    bus = Bus(1)
    for _ in range(5):
        h, _ = idle(bus, mode=PR, how=ON_PURPOSE)
        assert handles(bus) == idle_page.occupants(bus.page(1)) == [h]
        if released:
            bus.call(1, "unlock", h=h)


def test_a_purge_counts_no_idle_lock() -> None:
    bus = Bus(1)
    (unused, _), (used, _) = idle(bus), idle(bus, b"S")
    assert again(bus, used)
    assert done(bus, bus.call(1, "purge", pid=CLIENT.pid)) == {"purged": 1}
    assert [data["h"] for _, kind, data in bus[1].pushes if kind != "resumed"] == [used]
    assert not again(bus, unused)


@pytest.mark.parametrize("used", [False, True])
@pytest.mark.parametrize("ending", ["session", "lockspace", "node"])
def test_an_end_leaves_the_value_block_of_an_idle_lock_valid(ending: str, used: bool) -> None:
    bus = Bus()
    done(bus, bus.lock(2, mode=NL)[0])
    h, _ = idle(bus, how=ON_PURPOSE)
    assert not used or again(bus, h)
    if ending == "session":
        bus.close(1)
    elif ending == "lockspace":
        bus.call(1, "space_close", space="default")
    else:
        bus[1].service.leaving(bus.now)
        bus.run()
        bus.kill(1)
        bus.view([2, 3])
    rid, _ = bus.lock(3, valblk=True)
    bus.advance(LEASE)
    assert bus.result(rid)["value_valid"] is not used


def test_no_use_begins_while_grants_wait_for_node_fencing() -> None:
    bus = TwoNodes()
    bus[1].service.fencing.uncovered = list
    h, _ = idle(bus)
    bus.view([1], primary=True)
    bus.view([2], primary=True)
    bus.run()
    assert not again(bus, h)


def test_by_default_no_use_begins_without_a_quorum() -> None:
    """A try must raise ``NoQuorum``, although the lease is still valid."""
    bus = Bus()
    h, _ = idle(bus)
    bus.view([1], primary=False)
    assert not again(bus, h)
    bus.view([1, 2, 3])
    bus.advance(LEASE)
    assert not handles(bus)


def test_a_client_without_shared_memory_hears_that_its_lock_is_wanted() -> None:
    bus = Bus()
    bus[1].service.open(3, CLIENT, bus.now)
    rid, h = bus.lock(1, session=3, **ON_PURPOSE)
    assert "fences" not in done(bus, rid)
    assert bus[1].pushes == [(3, "blocking", {"h": h, "mode": NL})]
    assert done(bus, bus.call(1, "in_use", 3, h=h)) == {}


def test_a_client_cannot_claim_a_fence_beyond_those_that_it_asked_for() -> None:
    bus = Bus(1)
    h, fence = idle(bus)
    assert again(bus, h, 2000)
    assert holders(bus)[0]["fence"] == fence + 15


@pytest.mark.parametrize("seed", range(8))
def test_nonsense_in_a_page_harms_no_other_session(seed: int) -> None:
    bus, rng = Bus(2), random.Random(seed)
    _, other = bus.lock(1, session=2, **ON_PURPOSE)
    names, words = [b"%d" % number for number in range(8)], bus.page(1).words
    for name in names:
        h, _ = idle(bus, name)
        for slot in range(h + 4):
            for index in (slot, idle_page.SLOTS + slot):
                words[index] = rng.choice([0, -1, slot, slot, h, other, -(1 << 63), (1 << 63) - 1])
        done(bus, bus.call(rng.choice([1, 2]), "show", name=rng.choice(names)))
    bus.close(1)
    assert done(bus, bus.lock_all(2, *names)[0])["locks"]
    assert [holder["h"] for holder in holders(bus, 2)] == [other]
    bus.advance(CACHED_FOR_US, step=500 * MS)
    assert not bus[1].service.cached.names
