"""A copy of a replicated state for programs with threads."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Coroutine, Iterable
from concurrent.futures import Future
from functools import partial
from typing import Any, Self

from vsync.client.client import Client, Embedded, ThreadConnection
from vsync.client.group import Group
from vsync.client.inbox import Inbox
from vsync.client.session_groups import FINISH_S
from vsync.errors import ResultLost, VsyncError
from vsync.flows.flow import run
from vsync.flows.threads import ThreadDriver
from vsync.helpers.timeouts import countdown, seconds_to_wait
from vsync.replicas.base import BaseReplica, result_of
from vsync.replicas.driver.environment import Event, ProcessRuntime
from vsync.replicas.driver.steps import Calls, failure_text
from vsync.replicas.exiting import finish_if_exiting, note_read, report_unless_read
from vsync.replicas.importing import SnapshotPath
from vsync.replicas.link import Machine

Joins = Client | Embedded


class _Write(Future[Any]):
    """A write that was submitted. ``report`` gets the text of a failure that the program never reads."""

    def __init__(self, report: Callable[[str], None]) -> None:
        super().__init__()
        self._report = report

    def result(self, timeout: float | None = None) -> Any:
        self.exception(timeout)
        return super().result()

    def exception(self, timeout: float | None = None) -> BaseException | None:
        if (error := super().exception(timeout)) is not None:
            note_read(self)
        return error

    def cancel(self) -> bool:
        """It may be at other members already."""
        return False

    def settle(self, result: Any, error: Exception | None) -> None:
        if error is not None and not isinstance(error, ResultLost):  # that write was applied
            report_unless_read(self, partial(self._report, failure_text(error)))
        self.set_result(result) if error is None else self.set_exception(error)


class _ThreadRuntime(ThreadDriver, ProcessRuntime):
    """Its waits block the calling thread."""

    thread: threading.Thread  #: the replica's own

    def start(self, flow: Coroutine[Any, Any, object]) -> None:
        self.thread = threading.Thread(target=_run_quietly, args=(flow,), name="vsync-replica", daemon=True)
        self.thread.start()

    def is_own_thread(self) -> bool:
        return threading.get_ident() == self.thread.ident and self.thread.is_alive()  # later threads reuse the id

    async def take(self, inbox: Inbox, timeout: float | None) -> Event | None:
        return inbox._take(timeout)


def _run_quietly(flow: Coroutine[Any, Any, object]) -> None:
    with contextlib.suppress(BaseException):  # the driver has logged it, and the calls raise it
        run(flow)


class Replica(BaseReplica):
    """A copy of your program's state, which the nodes store on their disks and keep equal in all programs.

    The first member creates the state from its ``save``. It then lasts until :func:`~vsync.delete_state`.

    The constructor joins the process group of the same name, and raises the same exceptions as
    :meth:`vsync.Client.join`. Like a lock, it first waits for a daemon that is unavailable, unless that was never
    set up or uvicorn has been told to exit. The state arrives later, through ``load``; call
    :meth:`~vsync.Replica.sync` to wait for it. Leaving the ``with`` block closes the replica.

    The replica's own thread calls ``apply``, ``save`` and ``load``. Call the replica's methods from any other
    thread. Calls wait while this member has no state or its node has no quorum.

    If the connection to the daemon is lost, the replica reconnects and rejoins with its copy. While it is
    disconnected, a call raises :exc:`~vsync.NotConnected` when its ``timeout`` expires. A call without a timeout
    does so after the daemon has been unavailable for 10 seconds, or for the keep time during a planned restart of a
    local daemon. The replica keeps trying until you close it or its client, or open a new replica in its place.
    With an embedded node, it reconnects for as long as that node runs, and stops when the node does.

    A new replica takes the place of one in the same process that has the same name and has lost a connection, if
    both have the same ``apply``, or if both have the same URL and the previous one's latest call raised
    :exc:`~vsync.NotConnected`. The previous replica then stops.

    Args:
        node: A :class:`~vsync.Client` or an embedded :class:`~vsync.Node`.
        name: The name of the state.
        apply: Called as ``apply(data)`` to apply one write to the state. It must have the same effect at every
            member. Its return value or exception is passed to the writer. Every start replays the writes since the
            last checkpoint, and :func:`~vsync.is_replay` tells them from new ones.
        save: Called as ``save()`` to return the state as bytes, or as an iterable of bytes. An iterable is consumed
            before the next write is applied, so ``save`` may be a generator.
        load: Called as ``load(data)`` to replace the state with one that ``save`` produced. If it raises an
            exception, the replica falls back to the previous checkpoint.
        permissions: The permissions of a new state, which belongs to this user and group. The default is
            ``0o660``. If the state exists with other ones, the replica is refused.
        reconnect: If false, the replica does not wait for its daemon, and stops when it loses its connection.
        version: The highest version of writes that ``apply`` understands.
        snapshot: A snapshot file of an earlier release or an export, or a directory with snapshot files. If the
            nodes do not have the state yet, calls raise ``StateLost`` until :meth:`resume` has imported the newest
            file of all members. The files are never changed.

    Raises:
        SnapshotError: The ``snapshot`` file cannot be read, or belongs to another state.
        OutdatedMember: The ``snapshot`` file contains writes of a higher ``version``.
        TypeError: ``apply``, ``save`` or ``load`` is a coroutine function, or ``version`` is not an integer.
        ValueError: ``version`` is out of range.
    """

    def __init__(
        self,
        node: Joins,
        name: str,
        *,
        apply: Callable[[bytes], Any],
        save: Callable[[], bytes | Iterable[bytes]],
        load: Callable[[bytes], object],
        permissions: int | None = None,
        reconnect: bool = True,
        version: int = 0,
        snapshot: SnapshotPath = None,
    ) -> None:
        if not isinstance(node, Client | Embedded | ThreadConnection):
            remedy = "with asyncio, use AsyncReplica or AsyncReplicatedDict"
            raise TypeError(
                f"expected a client from vsync.connect() or a Node, not {type(node).__name__}; {remedy}"
            )
        super().__init__(name, Machine(apply, save, load), permissions, reconnect, version, snapshot)
        self._runtime = _ThreadRuntime()
        shared = node._connection if isinstance(node, Client) else None
        run(self._open(node, shared, ThreadConnection, Group, self._runtime))

    def write(self, data: bytes, timeout: float | None = None, *, version: int = 0, shrinks: bool = False) -> Any:
        """Apply a write at all members, and wait until a quorum of the nodes has it on disk.

        This method raises any exception that ``apply`` raises, and the exceptions of :meth:`~vsync.Replica.sync`.
        After an exception of the second kind, a write that has already left this program may still be applied, at
        most once. A write that has not been sent by then is never sent.

        Args:
            data: The bytes to pass to ``apply``. The limit is 1 MiB minus 128 bytes.
            timeout: How many seconds to wait. ``None`` sets no limit.
            version: The version that a member needs in order to understand this write.
            shrinks: Declares that the write only removes something from the state. The nodes then accept it at a
                size limit, and on disks that are short of room.

        Returns:
            The value that ``apply`` returned.

        Raises:
            OutdatedMember: A member with a lower version is present. Nothing was written.
            ResultLost: The write was applied while this member was far behind, and its result is unavailable.
            RequestFailed: The state or its owner is at a size limit (code ``quota``), or most disks are full or
                failing (``no_space``). Nothing was written.
            MessageTooLarge: ``data`` exceeds the limit.
            TypeError: ``data`` is not bytes-like.
            ValueError: ``version`` is negative, or higher than this replica's own version.
        """
        return result_of(run(self._write(data, timeout, version, shrinks)))

    def submit(self, data: bytes, *, version: int = 0, shrinks: bool = False) -> Future[Any]:
        """Start a write without waiting for it. See :meth:`~vsync.Replica.write` for the arguments.

        The writes of one thread are applied in the order in which they were submitted. Unlike ``write``, this
        method may be called from the replica's callbacks.

        A program that exits normally waits for its submitted writes: for up to 30 seconds, or 10 seconds without
        progress. It logs an error if one is still unconfirmed. A failure is logged too, if the program drops the
        future or exits without having read it.

        Returns:
            A future for the result or the exception of the write. It cannot be cancelled.
        """
        future = _Write(self._calls.report_failure)
        self._calls.start(Calls.checked(data), future.settle, version, is_submitted=True, shrinks=shrinks)
        finish_if_exiting(self._at_exit)
        return future

    def sync(self, timeout: float | None = None) -> None:
        """Wait until this copy contains every write that was confirmed at any member before the call.

        Args:
            timeout: How many seconds to wait. ``None`` sets no limit.

        Raises:
            TimeoutError: The call did not complete in time.
            NotConnected: The daemon is unavailable. See :class:`~vsync.Replica` for how long the call waits first.
                A call also raises this instead of delaying the exit of uvicorn while the node has no quorum.
            StateLost: Confirmed writes may be missing. See :meth:`~vsync.Replica.resume`.
            RequestFailed: The state belongs to another user (code ``denied``), most nodes have no state directory
                (``no_state_dir``), a new state does not fit (``quota``, ``no_space``), or a dictionary and a
                replica have the same name (``wrong_kind``).
            Diverged: This copy differs from the others, and the replica has stopped.
            NotMember: The replica is closed, or the state has been deleted.
            RuntimeError: The call was made from a callback in the replica's own thread.
        """
        run(self._sync(timeout))

    def resume(self, timeout: float | None = None) -> None:
        """Accept the loss of the newest state, so that all members continue from the best available copy.

        That is the newest of the stored state, and the copies and ``snapshot`` files of the members that are
        connected. The call waits until each of them has said which copy it has. Without any copy, the state begins
        with this program's ``save``. Call this after :exc:`~vsync.StateLost`. It raises that again if another
        program has recreated the lost state, or if there has been a further loss since then. In all other respects,
        it behaves like :meth:`~vsync.Replica.sync`.
        """
        run(self._resume(timeout))

    def close(self, *, timeout: float | None = FINISH_S) -> None:
        """Finish the submitted writes and a checkpoint that this member has begun, and leave.

        If the submitted writes fail, the replica still leaves, and then raises their error. When called from a
        callback, it leaves without waiting. Calling this method again has no effect. A program that exits without
        it loses no confirmed write.

        Args:
            timeout: Abandon the writes or the checkpoint after this many seconds without progress. The writes get
                at least 10 seconds. ``None`` waits forever.
        """
        seconds = seconds_to_wait(timeout)
        if self._runtime.is_own_thread():
            self._driver.leave()
        else:
            run(self._driver.close(seconds))

    async def _sync(self, timeout: float | None) -> None:
        self._check_caller()
        rest = countdown(timeout)
        if not self._calls.sync_directly(rest()):
            await super()._sync(rest())

    def _at_exit(self, deadline: float) -> None:
        if not self._runtime.is_own_thread():
            run(self._driver.finish_submitted(deadline))

    def _check_caller(self) -> None:
        if self._runtime.is_own_thread():
            raise RuntimeError("this call would deadlock the replica's own thread: use submit() in a callback")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object = None, *_: object) -> None:
        with contextlib.suppress(*([VsyncError, TimeoutError] if kind else [])):
            self.close()
