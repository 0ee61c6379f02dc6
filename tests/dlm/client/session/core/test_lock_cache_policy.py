"""Which locks a client keeps after their release, and with which fences. This logic is pure."""

from __future__ import annotations

from typing import Any

import pytest

from dlm.client.session.core.lock_cache import FIRST_FENCES, CachedLocks, Entry, Key
from dlm.protocol import idle_page
from dlm.protocol.idle_page import SLOTS
from dlm.protocol.modes import EX, MAX_FENCES, PR
from vsync.service import SharedMemory

GOOD = (1, 1_000_000_000)


def key(name: bytes = b"x", mode: int = EX, owner: int = 1, space: str = "default") -> Key:
    return space, name, mode, owner


class Session:
    """Serials and users, and a node that grants whatever it is asked for."""

    def __init__(self) -> None:
        self.page = SharedMemory()
        self.cache = CachedLocks(self.page)
        self.serial = self.user = 0

    def lock(self, of: Key) -> Entry:
        """A new lock, in use."""
        self.serial += 1
        self.user += 1
        entry = self.cache.ask(of, self.serial, self.user)
        idle_page.offer(self.page, self.serial)
        entry.given, entry.generation = entry.fences, 1
        return entry

    def store(self, entry: Entry) -> bool:
        return self.cache.store(entry, entry.user)

    def idle(self, of: Key) -> Entry:
        entry = self.lock(of)
        assert self.store(entry)
        return entry

    def again(self, of: Key, lease: tuple[int, int] = GOOD, now: int = 0) -> bool:
        """True if another use begins without the node."""
        entry = self.cache.find(of)
        self.user += 1
        return entry is not None and self.cache.take(entry, self.user, lease, now)

    def use_up(self) -> list[int]:
        """The places in its block of all uses of a new lock."""
        entry, seen = self.lock(key()), [0]
        while self.store(entry) and self.again(key()):
            seen.append(entry.uses)
        return seen


def test_each_use_has_a_number_of_its_own_and_blocks_double_up_to_a_limit() -> None:
    s = Session()
    for size in (FIRST_FENCES, 32, 64, 128, 256, 512, 1024, MAX_FENCES):
        assert s.use_up() == list(range(size))


def test_blocks_of_which_little_is_used_become_smaller_again() -> None:
    s = Session()
    for _ in range(3):
        s.use_up()
    assert s.lock(key(b"y")).fences == FIRST_FENCES, "each key has its own size"
    assert [s.idle(key()).fences for _ in range(5)] == [128, 64, 32, 16, 16]


def test_nothing_is_taken_from_a_lease_that_has_run_out_or_belongs_to_another_life() -> None:
    s = Session()
    s.idle(key())
    assert not s.again(key(), (1, 50), 50)
    assert not s.again(key(), (2, 1000), 0)
    assert not s.again(key(), (0, 0), 0)
    assert s.again(key(), (1, 51), 50)


def test_only_the_same_mode_and_owner_take_it_again() -> None:
    s = Session()
    s.idle(key())
    assert not any(map(s.again, (key(mode=PR), key(owner=2), key(b"y"), key(space="other"))))
    assert s.again(key())


def test_what_the_node_has_taken_back_is_neither_used_nor_stored() -> None:
    s = Session()
    idle, used = s.idle(key()), s.lock(key(b"y"))
    assert s.cache.find(key()) is idle
    assert idle_page.take_back(s.page, idle.serial)
    assert s.cache.find(key()) is None
    assert not s.cache.take(idle, 9, GOOD, 0)
    assert not idle_page.take_back(s.page, used.serial)
    assert not s.store(used)


def test_an_earlier_use_ends_nothing() -> None:
    s = Session()
    entry, first = s.idle(key()), s.user
    assert s.again(key())
    assert not s.cache.store(entry, first)
    assert not s.cache.drop(entry, first)
    assert not idle_page.is_idle(s.page, entry.serial)
    assert s.cache.store(entry, s.user)


def test_an_idle_lock_is_taken_once() -> None:
    s = Session()
    entry = s.idle(key())
    assert s.cache.take(entry, 7, GOOD, 0)
    assert not s.cache.take(entry, 8, GOOD, 0)


def test_of_two_locks_of_one_key_one_is_left_to_the_node() -> None:
    s = Session()
    one, two = s.lock(key(mode=PR)), s.lock(key(mode=PR))
    assert s.store(one)
    assert s.store(two)
    assert s.again(key(mode=PR))
    assert not s.again(key(mode=PR))
    assert idle_page.take_back(s.page, one.serial)


def test_a_new_lock_gets_the_slot_of_an_idle_one_but_not_of_one_in_use() -> None:
    s = Session()
    idle, used = s.idle(key()), s.lock(key(b"y"))
    assert s.cache.ask(key(b"z"), used.serial + SLOTS, 8) is None
    assert s.store(used)
    assert s.cache.ask(key(b"z"), idle.serial + SLOTS, 9) is not None
    assert not s.cache.take(idle, 10, GOOD, 0)


def test_of_two_threads_that_ask_for_one_slot_only_one_gets_it(monkeypatch: pytest.MonkeyPatch) -> None:
    cache, entries = CachedLocks(SharedMemory()), []

    def slow(*args: Any) -> Entry:
        monkeypatch.undo()
        entries.append(cache.ask(key(owner=2), 1 + SLOTS, 2))
        return Entry(*args)

    monkeypatch.setattr("dlm.client.session.core.lock_cache.Entry", slow)
    entries.append(cache.ask(key(), 1, 1))
    assert entries.count(None) == 1


def test_a_client_remembers_a_limited_number_of_locks_and_requests() -> None:
    s = Session()
    assert [s.cache.repeats(key()) for _ in range(2)] == [False, True]
    for owner in range(2, 2 * SLOTS):
        assert not s.cache.repeats(key(owner=owner))
        s.idle(key(owner=owner))
    assert len(s.cache.idle) == SLOTS
    assert not s.cache.repeats(key())


def test_what_is_lost_or_wanted_is_not_used_again() -> None:
    s = Session()
    idle, used, other = s.idle(key(b"a")), s.lock(key(b"b")), s.idle(key())
    for serial in (idle.serial, used.serial, other.serial + SLOTS, 77):
        s.cache.end(serial)
    assert not s.again(key(b"a"))
    assert not s.store(used)
    assert s.again(key())


def test_nothing_of_a_lockspace_that_is_closed_is_kept() -> None:
    s = Session()
    s.idle(key())
    s.idle(key(space="other"))
    used = s.lock(key(b"y", space="other"))
    s.cache.leave("other")
    assert not s.store(used)
    assert not s.again(key(space="other"))
    assert s.again(key())
