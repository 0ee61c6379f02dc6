"""What the dictionaries for threads and for asyncio have in common: their calls as flows, and their opening."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any

from vsync.errors import ResultLost
from vsync.helpers.timeouts import countdown, seconds_to_wait
from vsync.ipc.reply import Signal
from vsync.replicas import writes
from vsync.replicas.base import BaseReplica, result_of
from vsync.replicas.driver.steps import MAX_WRITE, Calls, plain
from vsync.replicas.entries import Entries
from vsync.replicas.values import (
    Key,
    OnChange,
    Prefix,
    absent,
    are_equal,
    checked_prefix,
    pack,
    storable_key,
    unpack,
)

#: After a conflict, ``modify`` pauses for a random part of a time that doubles, beginning with its last round trip.
MOST_ROUND_TRIPS, LONGEST_PAUSE_S = 32, 0.25


class DictFlows:
    """The reads and writes of a dictionary. A guarded block has them too, and replaces the three ways to write."""

    _replica: BaseReplica
    _entries: Entries
    _close_was_called = False
    _most_bytes = MAX_WRITE  # of a write

    def peek(self, key: Key, default: Any = None) -> Any:
        """Return the value of ``key`` in the local copy without waiting, or ``default`` if the key is absent.

        The local copy may be out of date. Opening the dictionary loads it, unless the cluster is unavailable.

        Raises:
            NotConnected: The copy has not been loaded yet. :meth:`~vsync.ReplicatedDict.get` waits for that.
            NotMember: The dictionary is not open, or was closed before it had received the state.
            Diverged: This copy is known to differ from the others.
        """
        self._replica.check()
        if not self._entries.is_loaded:
            calls = self._replica._calls
            if calls.error is not None:
                raise calls.error()
            why = calls.member.waits_for()
            raise calls.connection.not_connected(
                f"{self._replica.name!r} is not loaded yet: {why}; get() waits for it"
            )
        return self._entries.get(key, default)

    # -- the ways to write

    async def _write(self, write: bytes, timeout: float | None) -> bool:
        """Return the result of a write."""
        return bool(result_of(await self._replica._write(write, timeout, writes.version_of(write))))

    async def _apply(self, write: bytes | None, timeout: float | None) -> None:
        """Make a write that has no condition."""
        with suppress(ResultLost):  # it was applied, and nobody needs its result
            if write is not None:
                await self._write(write, timeout)

    async def _decide(self, write: bytes, timeout: float | None) -> bool:
        """Return the result of a write. Raise ``ResultLost`` for any unknown outcome."""
        return bool(await self._replica._decide(write, timeout, writes.version_of(write)))

    # -- the calls

    def _countdown(self, timeout: float | None) -> Callable[[], float | None]:
        return countdown(timeout, self._replica._driver.runtime.now)

    async def _copy(self, prefix: Prefix, timeout: float | None) -> dict[Key, Any]:
        prefix = checked_prefix(prefix)
        if self._close_was_called and self._replica.handed_over is not None and self._entries.is_loaded:
            self._replica.check()
        else:
            await self._replica._sync(timeout)
        return self._entries.copy(prefix)

    async def _compare_and_set(self, key: Key, expected: Any, value: Any, timeout: float | None) -> bool:
        if len(write := writes.change_if(key, expected, value)) <= self._most_bytes:
            return await self._write(write, timeout)
        Calls.checked(writes.change(key, value))
        rest, wanted = self._countdown(timeout), pack(expected)
        await self._replica._sync(timeout)
        while are_equal(old := self._entries.packed(key), wanted):
            if await self._write(writes.change_if_still(key, old, value), rest()):
                return True
        return False

    async def _update(self, other: Any, keywords: dict[str, Any], timeout: float | None) -> None:
        # ``update(retries=3, timeout=30)`` looks like two entries, so it must not silently set only one.
        if timeout is not None and (keywords or other is None):
            raise TypeError("timeout= could be a key or a time limit here; pass the entries as a mapping")
        rest = self._countdown(timeout)
        if isinstance(other, DictFlows) and isinstance(other._replica, type(self._replica)):
            other = await other._copy(None, rest())
        entries = dict(() if other is None else other, **keywords)
        await self._apply(writes.changes(entries, self._most_bytes), rest())

    async def _clear(self, prefix: Prefix, timeout: float | None) -> None:
        await self._apply(writes.clear(checked_prefix(prefix)), timeout)

    async def _commit(
        self, changes: Mapping[Any, Any], expect: Mapping[Any, Any] | None, timeout: float | None
    ) -> bool:
        expect = {} if expect is None else expect
        for name, entries in ("changes", changes), ("expect", expect):
            if not isinstance(entries, Mapping):
                raise TypeError(f"{name} must be a mapping of keys to values, not {type(entries).__name__}")
        return await self._decide(writes.commit(changes, expect, self._most_bytes), timeout)

    async def _modify(self, key: Key, function: Callable[[Any], Any], default: Any, timeout: float | None) -> Any:
        """The copy has the write that has caused a conflict, so only the first attempt needs a read."""
        plain(function=function)
        runtime, rest, round_trips = self._replica._driver.runtime, self._countdown(timeout), 1
        storable_key(key)
        initial = None if default is ... else pack(default)  # each attempt gets a copy, which it may change
        await self._replica._sync(timeout)
        while True:
            if (old := self._entries.packed(key)) is None and default is ...:
                raise absent(key)
            new = function(unpack(old or initial))
            write, began = writes.change_if_still(key, old, new), runtime.now()
            if rest() == 0:
                raise self._gave_up(timeout, "reading the key and calling the function took that long")
            if await self._decide(write, rest()):
                return new
            took, round_trips = min(runtime.now() - began, LONGEST_PAUSE_S), min(2 * round_trips, MOST_ROUND_TRIPS)
            pause = runtime.random() * min(round_trips * took, LONGEST_PAUSE_S)
            if (left := rest()) is not None and left < pause + 2 * took:  # a late attempt has an unknown outcome
                raise self._gave_up(timeout, "other programs keep changing the key")
            await runtime.wait(bool, pause, Signal())

    def _gave_up(self, timeout: float | None, why: str) -> TimeoutError:
        seconds = seconds_to_wait(timeout)
        return TimeoutError(f"modify() has written nothing to {self._replica.name!r} within {seconds:g} s: {why}")


class BaseDict(DictFlows):
    """A dictionary that has a replica of its own."""

    def __init__(self, on_change: OnChange | None) -> None:
        plain(on_change=on_change)
        self._entries = entries = Entries(on_change)
        entries.is_muted = True
        #: For the constructor of the replica.
        self._machine: dict[str, Any] = {"apply": entries.apply, "save": entries.save, "load": entries.load}
        self._machine["version"] = writes.VERSION

    @property
    def generation(self) -> str:
        """The identifier of the state's generation. See :attr:`vsync.Replica.generation`."""
        return self._replica.generation

    @property
    def handed_over(self) -> bool | None:
        """Whether all writes of this member were confirmed. See :attr:`vsync.Replica.handed_over`."""
        return self._replica.handed_over

    @property
    def current(self) -> bool:
        """Whether this copy is following the writes. See :attr:`vsync.Replica.current`."""
        return self._replica.current

    async def _await_entries(self) -> None:
        """Finish opening. If that is interrupted, the program has no object to close."""
        driver, entries = self._replica._driver, self._entries
        try:
            await driver.await_state(lambda: entries.is_loaded)
        except BaseException:
            driver.leave()
            raise
        driver.calls.before_step = entries.unmute
        driver.calls.inbox._wake()
