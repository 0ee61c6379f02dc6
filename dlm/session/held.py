"""The lock handles that ``Client`` returns: those of ``dlm.session.handle``, with methods that block."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Self

from dlm.errors import LockLost, NotHeld
from dlm.session.any_handle import AnyHandle, LossBase, add_loss
from dlm.session.blocks import Block
from dlm.session.flows import Claims, blocking, run
from dlm.session.handle import LockHandle
from dlm.session.handle_group import LockHandles
from dlm.types.locks import Mode

__all__ = ["BlockingHandle", "Held", "HeldAll", "Loss", "OnBlocking", "OnLost"]

OnLost = Callable[["Held", str], object]  #: with the reason
OnBlocking = Callable[["Held", Mode], object]  #: with the mode that another client asks for


class Loss(LossBase):
    """Is set when a lock is lost, like a ``threading.Event``, and has the ``reason``.

    It is also set while the lease has expired (reason ``lease``). If the lease is renewed, the lock is valid again.
    """

    wait = blocking(LossBase._wait)


class BlockingHandle(AnyHandle, Block[Any]):
    """What a thread holds. Any thread can use it. The end of ``with`` releases it."""

    @property
    def lost(self) -> Loss:
        """An event that is set when it is lost, with the ``reason``."""
        return Loss(self)

    wait_lost = blocking(AnyHandle._wait_lost)

    def release(self, wait: bool = False, *, invalidate: bool = False) -> None:
        """Release it. The handle ends at once.

        The method returns when the message is sent, with ``wait=True`` when the lock is free. ``invalidate=True``
        marks the value block as not valid; that needs PW or EX. A cached lock stays with the client, unless
        ``wait`` or ``invalidate`` is given or somebody waits for it.

        Raises ``NotHeld`` the second time. Raises ``LockLost`` if the lock may have been lost: then others may have
        held it at the same time. With ``wait``, raises ``NotConnected`` if it is not known whether the value block
        was written.
        """
        try:
            lost, unlocks = self._release(wait, invalidate)
        except BaseException:
            self.abandon()
            raise
        if lost or unlocks:
            run(self._released_by(lost, unlocks))

    if TYPE_CHECKING:

        def __enter__(self) -> Self: ...

    def _enter(self, claims: Claims) -> Self:
        claims.append(self)
        self._begin_block(claims)
        return self

    def _exit_by_hand(self, kind: object, error: BaseException | None, trace: object) -> None:
        vars(self).pop("_entries", None)  # ``ExitStack.push`` takes a handle without entering it
        self._exit(self, error)

    def _exit(self, value: object, error: BaseException | None) -> None:
        if self.released or self._session.foreign:
            self.abandon()  # what an interrupted release has left
            return
        try:
            self.release()
        except (LockLost, NotHeld) as lost:
            add_loss(error, lost)


class Held(LockHandle, BlockingHandle):
    """The handle of a lock that ``Client`` acquired. After its release it cannot be used again."""

    wait_valid = blocking(LockHandle._wait_valid)
    convert = blocking(LockHandle._convert)


class HeldAll(LockHandles[Held], BlockingHandle):
    """The locks of one multi-lock, in the order of their names in the request. Each is a ``Held`` of its own."""
