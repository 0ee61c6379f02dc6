"""Simulated clients that keep locks after release, with the lock cache of the library
(``dlm.session.cache_policy``).

``dlm.session.lock_cache`` uses this cache with threads. Here its steps happen in random order: a client may take
a cached lock again before it reads that the lock is lost, or that it blocks somebody. Each use of a cached lock is
a handle of its own, so the rules for holders and fences apply to it. The node reads the client's idle page.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Any

from dlm.modes import EX, NONE
from dlm.session.cache_policy import Entry, Key
from dlm.testing.simulated_clients import Client, Handle, Operation, split_name
from vsync.testing.violation import Violation

__all__ = ["CachingClients"]

Lock = tuple[int, int, int, int]  #: node, its incarnation, session, handle number


class CachingClients:
    """The lock caches of all clients.

    ``ask`` sends a request and ``believes`` checks what a client holds (both of ``ClientRequests``); ``met`` counts
    rare events.
    """

    def __init__(
        self, ask: Callable[..., Operation], believes: Callable[[Handle, bool], None], met: Counter[str]
    ) -> None:
        self._ask = ask
        self._believes = believes
        self._met = met
        self._users = 0
        self._blocks: dict[bytes, list[tuple[int, int, Lock]]] = {}  #: by name: first and last fence, and its lock

    # -- requests

    def lock(self, client: Client, name: bytes, mode: int = EX, noqueue: bool = False) -> Handle:
        """Use a cached lock again, or request one that may be cached."""
        self._users += 1
        key: Key = (split_name(name)[0], name, mode, 0)
        if (entry := client.cache.find(key)) is not None:
            if client.cache.take(entry, self._users, client.lease(), client.clock()):
                return self._again(client, entry, name, mode)
            client.cache.drop(entry, self._users)
            self._ask("unlock", Handle(client, entry.serial, b"", over=True), NONE, False, {})
        handle = client.new_handle(name)
        handle.entry, handle.user = client.cache.ask(key, handle.h, self._users), self._users
        more: dict[str, Any] = {"name": name, "blocking": True}
        if handle.entry is not None:
            more |= {"cache": True if client.on_purpose else "private", "fences": handle.entry.fences}
        self._ask("lock", handle, mode, noqueue, more)
        return handle

    def _again(self, client: Client, entry: Entry, name: bytes, mode: int) -> Handle:
        handle = client.handles[entry.serial] = Handle(client, entry.serial, name, listens=True)
        handle.entry, handle.user = entry, self._users
        handle.mode = handle.granted = mode
        handle.first, handle.fence, handle.generation = entry.fence, entry.fence + entry.uses, entry.generation
        self._met["taken again" if client.on_purpose else "taken again by default"] += 1
        if not handle.valid():
            raise Violation("LEASE", f"{handle} of {name!r} is taken again, but its lease is over")
        self.granted(handle)
        self._believes(handle, True)
        return handle

    def release(self, handle: Handle) -> bool:
        """End the use of a handle. Return False if its lock is not cached, so that the caller must release it."""
        client, entry = handle.client, handle.entry
        if entry is None:
            return False
        if handle.operation is not None or handle.canceling or not handle.valid():
            self.drop(handle)
            return False
        if not client.cache.store(entry, handle.user):
            return False
        client.drop(handle)
        return True

    @staticmethod
    def drop(handle: Handle) -> None:
        """Take the lock of this handle out of the cache: it will be released like any other lock."""
        if handle.entry is not None:
            handle.client.cache.drop(handle.entry, handle.user)
            handle.entry = None

    # -- replies

    def succeeded(self, operation: Operation, data: dict[str, Any]) -> None:
        """A lock was granted, and its handle has the fence."""
        handle = operation.handle
        handle.first, count = handle.fence, data.get("fences", 1)
        self._reserved(handle, count)
        if (entry := handle.entry) is not None:
            entry.fence, entry.given, entry.generation = handle.fence, count, handle.generation

    # -- rules

    def granted(self, handle: Handle) -> None:
        """Check that the fence is not in a block of another lock. Raises ``Violation``."""
        who = _lock_of(handle)
        for first, last, whose in self._blocks.get(handle.name, ()):
            if first <= handle.fence <= last and whose != who:
                text = f"{handle} has fence {handle.fence}, of the block {first}..{last} of {whose}"
                raise Violation("FENCE-K14", f"{handle.name!r}: {text}")

    def _reserved(self, handle: Handle, count: int) -> None:
        self.granted(handle)
        if count > 1:
            block = handle.fence, handle.fence + count - 1, _lock_of(handle)
            self._blocks.setdefault(handle.name, []).append(block)
            self._met["blocks"] += 1


def _lock_of(handle: Handle) -> Lock:
    client = handle.client
    return client.node.id, client.incarnation, client.session, handle.h
