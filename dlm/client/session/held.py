"""The lock handles that ``Client`` returns: those of ``dlm.client.session.handle``, with methods that block."""

from __future__ import annotations

from collections.abc import Callable
from types import NoneType
from typing import TYPE_CHECKING, Any, Self

from dlm.client.session.any_handle import AnyHandle, LossBase, add_loss
from dlm.client.session.flows import Claims
from dlm.client.session.handle import LockHandle
from dlm.client.session.handle_group import LockHandles
from dlm.client.session.with_blocks import Block, Entry
from dlm.errors import LockLost, NotHeld
from vsync.flows.flow import blocking, run

#: Called with the handle and the reason, or without arguments.
OnLost = Callable[["Held", str], object] | Callable[[], object]


class Loss(LossBase):
    """An event, similar to ``threading.Event``, that is set when a lock is lost or suspended.

    Get it from :attr:`dlm.Held.lost`. While the lock is suspended because its lease has expired, ``reason`` is
    ``lease``. If the lease is renewed, the lock is valid again and the event is cleared. Releasing a valid lock
    does not set the event. ``bool(event)`` is the same as ``event.is_set()``.
    """

    wait = blocking(LossBase._wait)


class BlockingHandle(AnyHandle, Block[Any]):
    """What a thread holds. Any thread can use it. The end of ``with`` releases it."""

    @property
    def lost(self) -> Loss:
        """An event that is set when a lock of this handle is lost or suspended. Its ``reason`` says why."""
        return Loss(self)

    wait_lost = blocking(AnyHandle._wait_lost)
    wait_valid = blocking(AnyHandle._wait_valid)

    def release(self, wait: bool = False, *, invalidate: bool = False) -> None:
        """Release the lock or locks of this handle. The handle becomes invalid immediately.

        For the term of an election, this method behaves like ``resign()`` instead, and ignores its arguments.

        A cached lock stays in the client's cache, unless ``wait`` or ``invalidate`` is true or another request is
        waiting for the lock.

        Args:
            wait: Whether to wait until the lock is free. By default, the call returns as soon as the request has
                left the process, or would have to wait for a stalled connection.
            invalidate: Whether to mark the value block as invalid. This requires mode PW or EX.

        Raises:
            ~dlm.NotHeld: The handle was already released.
            ~dlm.LockLost: The lock was lost or suspended, so another client may have held it at the same time. Or
                the program has seen it invalid, and ``wait_valid`` has not succeeded since. The handle is released
                anyway.
            ~dlm.InvalidRequest: ``wait`` is true, and a node had no memory for the value. The lock is released, and
                the value block is marked as invalid.
            ~dlm.NotConnected: ``wait`` is true, and it is unknown whether the value block was written.
            ~dlm.ForkedProcess: The handle belongs to the parent process.
        """
        if self._release_inner is not None and self._release_inner(invalidate):
            return
        try:
            lost, unlocks = self._release_work(wait, invalidate)
        except BaseException:
            self._abandon()
            raise
        if self._session.is_remote:
            self._push_out()
        if lost or unlocks:
            run(self._released_by(lost, unlocks))

    if TYPE_CHECKING:

        def __enter__(self) -> Self: ...

    def _enter(self, claims: Claims) -> Self:
        claims.append(self._last_acquire() or self)  # an exit that raises must not end the outer uses
        self._begin_block(claims)
        return self

    def _exit_entry(self, entry: Entry, error: BaseException | None) -> None:
        if (use := self._last_acquire()) is not None:  # the body may have called ``acquire`` or ``release``
            entry[:] = [use]
        self._exit(self, error)

    def _exit_by_hand(self, error: BaseException | None, expected: object) -> None:
        vars(self).pop("_entries", None)  # ``ExitStack.push`` takes a handle without entering it
        self._exit(self, error)

    def _exit(self, value: object, error: BaseException | None) -> None:
        session = self._session
        if session.root._closed and session.foreign:  # a property is slow
            self._abandon()
            return
        if self.released:
            self._abandon()  # what an interrupted release has left
        elif self._leave_nested(error):
            self._exit_inner(error)
            return
        elif error is not None:
            self._discard_value()
        elif self._needs_verdict():
            run(self._wait_at_end_of_block())
        if not self.released:  # by the body, or by another thread
            try:
                if self._writes_large_value():
                    run(self._release_large_value())
                else:
                    self.release()
            except (LockLost, NotHeld) as lost:
                add_loss(error, lost)
        elif error is None and self._is_doubted:
            raise self._interruption()

    async def _exit_with_client(self, error: BaseException | None) -> None:
        self._exit(self, error)

    def _exit_inner(self, error: BaseException | None) -> None:
        """End an inner block of a reentrant lock."""
        if error is None:
            if self._needs_verdict():
                run(self._wait_at_end_of_block(is_inner=True))
            self._require_finished()


class Held(LockHandle, BlockingHandle):
    """The handle of a lock that was granted to a :class:`~dlm.Client`.

    Any thread may use the handle. It is also a context manager that releases the lock on exit. A released handle
    cannot be used again.
    """

    convert = blocking(LockHandle._convert)

    def _exit(self, value: object, error: BaseException | None) -> None:
        """The usual block only has to release its lock. The properties that tell so would slow a cached lock."""
        record = self._record
        session = record.session
        is_unusual = record.released or record.value_dirty or session.root._closed or session.keeper.locks
        if error is None and not is_unusual and self._last_acquire is NoneType:
            self.release()
        else:
            super()._exit(value, error)


class HeldAll(LockHandles[Held], BlockingHandle):
    """The handles of several locks that were acquired atomically, for example with :meth:`dlm.Client.all`.

    This is a sequence of :class:`~dlm.Held` objects, in the order of the names in the request. It can also be
    indexed by name, as in ``held["acct/1"]``. Each lock can be converted or released separately. Calling
    ``release()`` on the group, or leaving its ``with`` block, releases all remaining locks.
    """
