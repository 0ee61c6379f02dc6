"""The lock cache of a session: ``dlm.session.cache.cache_policy`` with handles and requests."""

from __future__ import annotations

import itertools
from os import getpid
from typing import TYPE_CHECKING, Any

from dlm.errors import InvalidRequest
from dlm.session.cache.cache_policy import MODES, CachedLocks, Key
from dlm.session.transaction import in_transaction
from dlm.types.locks import Flag, Mode
from vsync.helpers.shared_words import SharedMemory

if TYPE_CHECKING:
    from dlm.session.flows import Claims, Owner
    from dlm.session.handle import H, LockHandle
    from dlm.session.session import Session

__all__ = ["LockCache"]


class LockCache:
    """The cached locks of one session. It has none if the node shares no memory with it."""

    def __init__(self, session: Session) -> None:
        self.locks = CachedLocks(session.channel.shared or SharedMemory())
        self._session = session
        self._users = itertools.count(1)
        self._pid = getpid()  # a child that was forked without Python's hooks must not use its parent's locks

    def reuse(
        self, claims: Claims, kind: type[H], session: Session, key: Key, mode: Mode, owner: Owner
    ) -> H | None:
        """Return a handle for a cached lock of this thread or task, or ``None`` if there is none that is valid."""
        entry = self.locks.find(key)
        if entry is None or in_transaction() or session.connection.former or getpid() != self._pid:
            return None
        held = kind.again(session, entry, mode, next(self._users))
        claims.append(held)
        if self.locks.take(entry, held.user, session.lease(), session.clock_us()):
            held._fence = entry.fence + entry.uses  # not by a method: this path has a budget of calls
            if owner.tracks_locks:
                owner.track(claims, held)
            note = session.register(held)
            note.relied_on, note.holder = True, (0, owner.number) if claims.in_block else None
            # The news of an end may have come before the handle was registered.
            if not entry.ending and not session.root._closed and held.lost_reason is None:
                return held
        held.abandon()
        return None

    def store(self, held: LockHandle) -> bool:
        """Keep the lock of a handle that has just ended. Return ``False`` if the caller must release it."""
        session, entry = self._session, held.entry
        generation, deadline = session.lease()
        if entry is None or generation != entry.generation or session.clock_us() >= deadline:
            return False
        if held.lost_reason is not None or held._value_dirty or session.root._closed:
            return False
        session.registered.pop(held.serial, None)  # first, as the next use may begin at once
        return self.locks.store(entry, held.user)

    def ask(self, held: LockHandle, cache: bool | None, flags: Flag, args: dict[str, Any]) -> None:
        """Add what caches a lock to the arguments of its request. Locks of transactions are not cached.

        Raises ``InvalidRequest`` if ``cache=True`` does not fit the mode or the flags.
        """
        if cache and held.mode not in MODES:
            raise InvalidRequest(f"only locks in PR, PW and EX can be cached, not in {held.mode.name}")
        if cache and flags:
            raise InvalidRequest(f"a cached lock takes no flags, but got {flags!r}")
        is_plain = not (args["xid"] or flags) and held._keep is None and args["mode"] in MODES
        if not is_plain or self._session.channel.shared is None:
            return
        key = held.space, held.name, args["mode"], args["owner"]
        if cache or self.locks.repeats(key):
            held.user = next(self._users)
            held.entry = self.locks.ask(key, held.serial, held.user)
            if held.entry is not None:
                args |= {"cache": True, "blocking": True} if cache else {"cache": "private"}
                args["fences"] = held.entry.fences

    def granted(self, held: LockHandle) -> None:
        """Note the grant of a lock that may be cached.

        It is cached only if its value block is like that of a free name, as an idle lock keeps the block alive.
        Nobody else can write the block while the lock exists.
        """
        entry = held.entry
        assert entry is not None
        entry.fence, entry.given, entry.generation = held.fence, held.fences, held.generation
        if held.value or not held.value_valid:
            entry.ending = True
