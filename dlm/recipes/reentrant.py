"""Reentrant locks: the owner that holds one can take it again, and releases it with the last exit.

That counts for all objects of one client. All uses share one grant, and so one fencing token.
"""

from __future__ import annotations

from collections.abc import Iterable

from dlm.errors import InvalidRequest, NotHeld
from dlm.modes import COMPATIBLE
from dlm.recipes.lock_object import BlockingLock, NamedLock
from dlm.session.blocks import Entry
from dlm.session.deadline import Timeout
from dlm.session.flows import Claims, Owner, blocking
from dlm.session.handle import H, LockHandle
from dlm.session.held import Held
from dlm.types.locks import Mode
from dlm.types.names import name_text

__all__ = ["ReentrantBase", "ReentrantLock"]


class _Hold:
    """One grant with its uses, listed in the ``holds`` of its owner. The lock ends with the last use."""

    def __init__(self, held: LockHandle, holds: dict[tuple[str, bytes], _Hold], key: tuple[str, bytes]) -> None:
        self.held = held
        self.uses: dict[_Use, None] = {}
        self._holds, self._key = holds, key

    def acquired(self) -> list[_Use]:
        """Return the uses that belong to no ``with`` block."""
        return [use for use in self.uses.copy() if not use.in_block]

    def undo(self, use: _Use) -> bool:
        """Remove a use, and return ``True`` if none is left. This is one step, because any thread may call it."""
        if use in self.uses:
            del self.uses[use]
        if self.uses:
            return False
        if self._key in self._holds and self._holds[self._key] is self:
            del self._holds[self._key]
        return True


class _Use:
    """One ``acquire`` or ``with``."""

    def __init__(self, hold: _Hold, in_block: bool) -> None:
        self.hold = hold
        self.in_block = in_block

    def end(self) -> LockHandle | None:
        """Undo it. Return the handle if it was the last use."""
        return self.hold.held if self.hold.undo(self) else None

    def abandon(self) -> None:
        if (held := self.end()) is not None:
            held.abandon()


class ReentrantBase(NamedLock[H]):
    """The logic that ``ReentrantLock`` and ``AsyncReentrantLock`` share."""

    @property
    def count(self) -> int:
        """How many times the calling thread or task has acquired the lock without releasing it."""
        hold = self._hold_of(self._owner().acts_for())
        return len(hold.uses) if hold else 0

    @property
    def _key(self) -> tuple[str, bytes]:
        return self._client.space_name, self.name

    def _owner(self) -> Owner:
        return self._client.connection.driver().owner()

    def _hold_of(self, owners: Iterable[Owner]) -> _Hold | None:
        for owner in owners:
            hold: _Hold | None = owner.holds.get(self._key)
            if hold is not None and hold.uses:
                return hold
        return None

    async def _take(self, claims: Claims, timeout: Timeout) -> H:
        if hold := self._hold_of(self._owner().acts_for()):
            use = _Use(hold, claims.in_block)
            if hold.uses:  # tested and extended in one step, because another thread may end the last block
                claims[:], hold.uses[use] = [use], None
                self._check_reentry(hold.held)
                return hold.held  # type: ignore[return-value]
        held = await super()._take(claims, timeout)
        holds = self._owner().holds
        hold = _Hold(held, holds, self._key)
        use = _Use(hold, claims.in_block)
        claims[:] = [use]
        hold.uses[use] = None
        holds[self._key] = hold
        return held

    def _check_reentry(self, held: LockHandle) -> None:
        held.check()
        if not _includes(held.mode, self.mode):
            text = f"lock {name_text(self.name)!r} is held in {held.mode.name}, which does not include"
            raise InvalidRequest(f"{text} {self.mode.name}: convert it")

    def _use_to_release(self) -> _Use:
        """Return the use that ``release`` undoes. That is never the block of another owner."""
        for note in self._of_this_generator(self._unreleased()):
            if uses := _use_in(note.claims).hold.acquired():
                return uses[-1]
        owner = self._owner()
        if own := self._own_uses():
            return own[-1]
        if owner.failed is not self:  # the thread may have acquired it in another context
            for neighbour in owner.neighbours():
                if (hold := self._hold_of([neighbour])) and (uses := hold.acquired()):
                    return uses[-1]
        raise self._not_held()

    def _own_uses(self) -> list[_Use]:
        """Return the caller's uses by ``acquire``, or else its blocks."""
        hold = self._hold_of(self._owner().acts_for())
        return (hold.acquired() or list(hold.uses)) if hold else []

    def _not_held(self) -> NotHeld:
        return NotHeld(f"lock {name_text(self.name)!r} is not held by this thread or task", name=self.name)

    def _due(self) -> LockHandle | None:
        """Undo one use. Return the handle if it is the last one."""
        return self._use_to_release().end()

    def _end_block(self, entry: Entry) -> H | None:
        """Undo the use of a block. Return the handle if it must be ended now."""
        use = _use_in(entry)
        if use.hold.held._session.foreign:
            return use.hold.held  # type: ignore[return-value]
        if use not in use.hold.uses:  # the body has called ``release``, and perhaps ``acquire`` after it
            if not (own := self._own_uses()):
                raise self._not_held()
            use = entry[0] = own[-1]
        return use.end()  # type: ignore[return-value]


class ReentrantLock(ReentrantBase[Held], BlockingLock[Held]):
    """A lock that its owner can acquire repeatedly, returned by :meth:`dlm.Client.lock` with ``reentrant=True``.

    Each ``acquire`` must be matched by a :meth:`~dlm.ReentrantLock.release` in the same thread or generator. A
    ``with`` block may exit in any thread. Two requests that run on the same thread of a pool count as different
    owners, provided that the pool runs each in its own context.

    Nested acquisitions all return the same handle. Do not release that handle directly. A nested acquisition raises
    :exc:`~dlm.LockLost` if the lock has been lost, and :exc:`~dlm.InvalidRequest` if the held mode does not include
    the requested mode.
    """

    holders = blocking(NamedLock._holders)
    contenders = blocking(NamedLock._contenders)

    def release(self) -> None:
        """Undo one ``acquire``. The outermost call releases the lock, as :meth:`dlm.Held.release` does.

        Raises:
            NotHeld: The caller does not hold the lock.
            LockLost: The lock may have been lost before it was released.
        """
        use = self._use_to_release()
        try:
            if isinstance(held := use.end(), Held):
                held.release()
        except BaseException:
            use.abandon()
            raise

    def _exit_entry(self, entry: Entry, error: BaseException | None) -> None:
        if (held := self._end_block(entry)) is not None:
            self._exit(held, error)


def _use_in(claims: Claims) -> _Use:
    (use,) = claims
    assert isinstance(use, _Use)
    return use


def _includes(held: Mode, wanted: Mode) -> bool:
    """True if ``held`` excludes at least what ``wanted`` excludes."""
    return not [other for other in range(len(Mode)) if COMPATIBLE[held][other] and not COMPATIBLE[wanted][other]]
