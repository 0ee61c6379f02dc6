"""Reentrant locks: the thread or task that holds one can take it again, and releases it with the last exit.

That counts for all objects of one client. All uses share one grant, and so one fencing token.
"""

from __future__ import annotations

from dlm.errors import InvalidRequest, NotHeld
from dlm.modes import COMPATIBLE
from dlm.recipes.lock_object import BlockingLock, NamedLock
from dlm.session.deadline import Timeout
from dlm.session.flows import Claims, blocking
from dlm.session.handle import H, LockHandle
from dlm.session.held import Held
from dlm.types.locks import Mode
from dlm.types.names import name_text

__all__ = ["ReentrantBase", "ReentrantLock"]


class _Use:
    """One ``acquire`` or ``with``. The lock ends with the last of ``uses``."""

    def __init__(self, held: LockHandle, uses: dict[_Use, None]) -> None:
        self.held = held
        self._uses = uses

    def abandon(self) -> None:
        self._uses.pop(self, None)
        if not self._uses:
            self.held.abandon()


class ReentrantBase(NamedLock[H]):
    """The logic that ``ReentrantLock`` and ``AsyncReentrantLock`` share."""

    @property
    def count(self) -> int:
        """How often this thread or task has taken it."""
        return len(self._holds().get(self._key, ()))

    @property
    def _key(self) -> tuple[str, bytes]:
        return self._client.space_name, self.name

    def _holds(self) -> dict[tuple[str, bytes], dict[_Use, None]]:
        return self._client.connection.driver().owner().holds

    async def _take(self, claims: Claims, timeout: Timeout) -> H:
        holds = self._holds()
        if uses := holds.get(self._key):
            held = list(uses)[-1].held
            held.check()
            if not _includes(held.mode, self.mode):
                text = f"lock {name_text(self.name)!r} is held in {held.mode.name}, which does not include"
                raise InvalidRequest(f"{text} {self.mode.name}: convert it")
        else:
            held = await super()._take(claims, timeout)
            uses = holds[self._key] = {}
        use = _Use(held, uses)
        claims[:] = [use]
        uses[use] = None
        return held  # type: ignore[return-value]

    def _due(self) -> LockHandle | None:
        """Undo one use. Return the handle if it is the last one."""
        holds = self._holds()
        if not (uses := holds.get(self._key)):
            raise NotHeld(f"lock {name_text(self.name)!r} is not held by this thread or task", name=self.name)
        use, _ = uses.popitem()
        if uses:
            return None
        del holds[self._key]
        return use.held


class ReentrantLock(ReentrantBase[Held], BlockingLock[Held]):
    """The lock that ``client.lock(name, reentrant=True)`` returns.

    Each ``acquire`` needs a ``release`` in the same thread or task, and each ``with`` must end there.

    All of them return the same handle; do not release that itself. To take it once more raises ``LockLost`` if it
    has been lost, and ``InvalidRequest`` if its mode does not include this one.
    """

    holders = blocking(NamedLock._holders)
    contenders = blocking(NamedLock._contenders)

    def release(self) -> None:
        """Undo one ``acquire``; the last one releases the lock. Raises what ``Held.release`` raises."""
        last = Claims(list(self._holds().get(self._key, ()))[-1:])
        try:
            if isinstance(held := self._due(), Held):
                held.release()
        except BaseException:
            last.abandon()
            raise

    def _exit(self, value: Held, error: BaseException | None) -> None:
        if value._session.foreign or self._due():
            value._exit(value, error)


def _includes(held: Mode, wanted: Mode) -> bool:
    """True if ``held`` excludes at least what ``wanted`` excludes."""
    return not [other for other in range(len(Mode)) if COMPATIBLE[held][other] and not COMPATIBLE[wanted][other]]
