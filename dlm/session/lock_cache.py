"""The lock cache of a session: ``dlm.session.cache_policy`` with messages, handles, and a worker for expiry."""

from __future__ import annotations

import itertools
from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from dlm.errors import InvalidRequest
from dlm.session.cache_policy import MODES, CachedLocks
from dlm.session.transaction import in_transaction
from dlm.types.locks import Flag, Mode

if TYPE_CHECKING:
    from dlm.session.flows import Claims
    from dlm.session.handle import H, LockHandle
    from dlm.session.session import Session

__all__ = ["LockCache"]

ROUNDS = 4  #: how often the worker checks a lock within its patience
BATCH = 128  #: locks in one request


class LockCache:
    """The cached locks of one session."""

    def __init__(self, session: Session) -> None:
        self.locks = CachedLocks(release=self._release)
        #: Locks are cached by default if no other node uses their names.
        self.private = session.channel.local and session.connection.caches_private
        self._session = session
        self._users = itertools.count(1)
        self._watch = session.driver.worker("dlm-cache", self._expire)
        self._watching = False

    def reuse(self, claims: Claims, kind: type[H], session: Session, name: bytes, mode: Mode) -> H | None:
        """Return a handle for a cached lock of this thread or task, or ``None`` if there is none that is valid."""
        owner = session.driver.owner().number
        entry = self.locks.idle.get((session.space, name, mode._value_, owner))
        if entry is None or in_transaction() or session.connection.former:
            return None
        held = kind.again(session, entry, mode, next(self._users))
        claims.append(held)
        if self.locks.take(entry, held.user, session.lease(), session.clock_us()):
            held._fence = entry.fence
            note = session.register(held)
            note.relied_on, note.holder = True, (0, owner) if claims.in_block else None
            if not entry.ending:  # else a push may have come before the handle was registered
                return held
        held.abandon()
        return None

    def store(self, held: LockHandle) -> bool:
        """Keep the lock of a handle that has just ended. Return ``False`` if the caller must release it."""
        session, locks, entry = self._session, self.locks, held.entry
        now = session.clock_us()
        generation, deadline = session.lease()
        if entry is None or generation != entry.generation or now >= deadline or not held.may_be_kept():
            return False
        session.registered.pop(held.serial, None)  # first, as the next use may begin at once
        if not locks.store(entry, held.user, now):
            return False
        if len(locks.idle) > locks.limit:
            locks.spare()
        return True

    def ask(self, held: LockHandle, cache: bool | None, flags: Flag, args: dict[str, Any]) -> None:
        """Add what caches a lock to the arguments of its request. Locks of transactions are not cached.

        Raises ``InvalidRequest`` if ``cache=True`` does not fit the mode or the flags.
        """
        if cache and held.mode not in MODES:
            raise InvalidRequest(f"only locks in PR, PW and EX are cached, not in {held.mode.name}")
        if cache and flags:
            raise InvalidRequest(f"a cached lock takes no flags, and here is {flags!r}")
        if args["xid"] or flags or held.mode not in MODES:
            return
        held.user = next(self._users)
        held.entry = self.locks.ask((held.space, held.name, args["mode"], args["owner"]), held.serial, held.user)
        args |= {"cache": True, "blocking": True} if cache else {"cache": "private"}
        args["fences"] = held.entry.fences

    def granted(self, held: LockHandle, cache: bool | None) -> None:
        """Note the grant of a lock that is to be cached."""
        entry = held.entry
        assert entry is not None
        if not cache and held.fences == 1:  # other nodes use the name
            self.locks.drop(entry, held.user)
            held.entry = None
            return
        self.locks.granted(entry, held.fence, held.fences, held.generation)
        entry.value, entry.value_valid = held.value, held.value_valid
        if not self._watching:
            self._watch()

    def make_room(self, space: str, names: Iterable[bytes]) -> None:
        """Release the idle locks of these names, as the session is about to request them in another way."""
        if self.locks.entries:
            for name in names:
                self.locks.make_room(space, name)

    def called(self, serial: int) -> None:
        """Release the lock if it is idle, as another client wants it; else report that it is in use."""
        if self.locks.call(serial) == "used":
            self._session.post("in_use", {"h": serial})

    def close(self) -> None:
        """Release the idle locks and cache nothing any more, as the session ends."""
        self.locks.close()
        if self._watching:
            self._watch()

    def _expire(self) -> float | None:
        self.locks.expire(self._session.clock_us())
        self._watching = False  # first: a lock that is cached from now on wakes the worker
        self._watching = bool(self.locks.entries) and not self.locks.closed
        return self.locks.patience / 1e6 / ROUNDS if self._watching else None

    def _release(self, serials: list[int]) -> None:
        if len(serials) == 1:
            self._session.post("unlock", {"h": serials[0]})
            return
        for start in range(0, len(serials), BATCH):
            self._session.post("unlock_all", {"locks": [{"h": h} for h in serials[start : start + BATCH]]})
