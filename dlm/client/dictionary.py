"""The replicated dictionary that ``Client.dictionary`` returns, and its guarded blocks."""

from __future__ import annotations

from typing import TYPE_CHECKING, Self

from dlm.client.guard import Guard
from vsync.client.statements import ForThreads
from vsync.flows.flow import run
from vsync.replicas import dictionary

if TYPE_CHECKING:
    from dlm.client.session.held import Held, HeldAll
    from dlm.recipes.election import Term
    from dlm.recipes.semaphore import Permit


class GuardedDict(Guard, dictionary.DictCalls, ForThreads):
    """A dictionary whose writes are guarded by a lock. :meth:`dlm.ReplicatedDict.guarded` returns it.

    It has the reads, writes and operators of :class:`vsync.ReplicatedDict`, except ``submit``. Its reads are
    ordinary ones. A write returns only if it was applied, or was decided by its own condition. It raises
    :exc:`~dlm.LockLost` if it was refused, :exc:`~vsync.ResultLost` if its outcome is unknown, and
    :exc:`~dlm.NotHeld` outside the ``with`` block or after the lock was released.
    """

    def __enter__(self) -> Self:
        run(self._enter())
        return self

    def __exit__(self, *_: object) -> None:
        self._end()


class ReplicatedDict(dictionary.ReplicatedDict):
    """A :class:`vsync.ReplicatedDict` that a lock can guard. :meth:`dlm.Client.dictionary` opens it."""

    def guarded(self, held: Held | HeldAll | Permit | Term, *, timeout: float | None = None) -> GuardedDict:
        """Return a context manager in which a holder's writes cannot overwrite those of its successors.

        Once a holder has entered its block, no guarded write of an earlier holder of that lock is applied. So what
        you read inside the block is changed only by you, or else your next write fails. Unguarded writes are never
        refused, so let all writers of these keys use the guard, with the same lock.

        Entering costs one write. Leaving neither waits nor raises. A recovery or an import of the dictionary makes
        the writes of all open blocks fail.

        Args:
            held: The handle of an exclusive lock, a permit, a term, or a multi-lock of exclusive locks. A permit
                shuts out only the earlier holders of the same permit ``number``.
            timeout: How many seconds entering may wait. ``None`` sets no limit.

        Raises:
            ~dlm.LockLost: On entering, the lock is lost, or stays suspended.
            ~dlm.InvalidRequest: A lock is not exclusive.
            ~vsync.OutdatedMember: A program with the library of 0.7.0 has the dictionary open.

        Example::

            import dlm

            locks = dlm.Client()
            with locks.dictionary("shop") as shop:
                with locks.lock("stock") as held, shop.guarded(held) as mine:
                    mine["stock/tea"] = mine.get("stock/tea", 10) - 1
        """
        return GuardedDict(self, held, timeout)
