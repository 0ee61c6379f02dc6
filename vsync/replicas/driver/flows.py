"""The life of a replica, written once for threads, asyncio and the simulator: running, calling and closing.

These coroutines wait only through their ``Runtime``. The runtime of threads blocks and never suspends them.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from vsync.client.connection import Connection
from vsync.client.membership import Membership
from vsync.client.session_groups import FINISH_S
from vsync.errors import NotConnected, ResultLost, ResultOverdue, VsyncError
from vsync.flows.deadline import GRACE_S, TRY_PATIENCE_S
from vsync.flows.server_exit import has_server, wait_unless_exiting
from vsync.helpers.forked import close_in_child
from vsync.ipc.reply import Reply, Signal
from vsync.replicas.driver.environment import Runtime
from vsync.replicas.driver.steps import Calls, Options, failure_text
from vsync.replicas.driver.succession import WAIT_S
from vsync.replicas.origin import Acceptance
from vsync.replicas.own_calls import Call, are_over
from vsync.replicas.replay import forget_inherited_replay


class Driver:
    """Drives the member of a joined ``group``. Start ``run`` once; any other thread or task may call the rest."""

    def __init__(self, runtime: Runtime, group: Membership, connection: Connection, options: Options) -> None:
        self.runtime = runtime
        self.calls = Calls(runtime, group, connection, options)
        self.ended = Reply()  #: settled when ``run`` has returned; its result is the exception that stopped it
        self._is_closing = self._was_cancelled = False
        close_in_child(self._on_fork)

    # -- running

    async def run(self) -> None:
        """Pass the events to the member until it stops. Only this flow calls the program's functions."""
        calls, runtime = self.calls, self.runtime
        forget_inherited_replay()
        try:
            while not calls.succession.may_step():
                await runtime.wait(calls.succession.may_step, WAIT_S, Signal())
            while True:
                try:
                    event = await runtime.take(calls.inbox, calls.patience())
                except NotConnected as error:
                    event = None
                    calls.reconnect(error)
                except runtime.cancellation:
                    if self._was_cancelled:
                        raise
                    event = None
                    self._close_after_cancellation()
                calls.step(event)
        except Exception as cause:  # noqa: BLE001 - the program's functions may raise anything; its calls get it
            left = self.stop(cause)
            if not calls.is_closed:  # then it has waited already
                await runtime.wait(left.done, FINISH_S, left)
        except BaseException as cause:
            if calls.cause is None:
                self.stop(cause)
            raise
        finally:
            self.ended.settle(self.calls.cause, None)

    def stop(self, cause: BaseException) -> Reply:
        """Fail all calls and leave. Return the reply to the leave. ``run`` must not step again."""
        left = self.calls.group._gone = (
            self.calls.leave()
        )  # first: a caller may answer its error with a new replica
        self.calls.end(cause)
        return left

    def _close_after_cancellation(self) -> None:
        """A shutdown cancels all tasks, including this one, and the program's ``close`` still needs it.

        The shutdown also waits for this task, and the program may never call ``close``, so the replica closes by
        itself.
        """
        self._was_cancelled = True
        if not self._is_closing:
            self.runtime.start(self._finish_and_leave())

    def _on_fork(self) -> None:
        self.calls.on_fork()
        self.ended.settle(None, None)

    # -- calls

    async def call(
        self, data: bytes | None, timeout: float | None, version: int = 0, shrinks: bool = False
    ) -> Reply:
        """Write, or without ``data`` wait until the copy is up to date. Raises if ``timeout`` expires.

        The answer is returned even if it is an error, because a coroutine cannot raise ``StopIteration``.
        """
        busy_s, reply = self.calls.busy_s(), Reply()
        call = self.calls.start(data, reply.settle, version, timeout is not None, shrinks=shrinks)
        await self._await_answer(call, reply, timeout, busy_s)
        return reply

    async def decide(self, data: bytes, timeout: float | None, version: int, generation: str = "") -> Any:
        """Write, and return the result. Raise ``ResultLost`` for an unknown outcome, and only for that.

        With ``generation``, the result is ``None`` if the state has another one.
        """
        busy_s, reply = self.calls.busy_s(), Reply()
        call = self.calls.start(data, reply.settle, version, timeout is not None, generation=generation)
        try:
            await self._await_answer(call, reply, timeout, busy_s)
            if reply.error is not None:
                raise reply.error
        except (VsyncError, TimeoutError) as error:
            if not call.may_count:
                raise
            kind = ResultOverdue if isinstance(error, TimeoutError) else ResultLost
            why = "this member has fallen far behind" if isinstance(error, ResultLost) else error
            raise kind(f"the outcome of a write to {self.calls.group.name!r} is unknown: {why}") from error
        return reply.result

    async def _await_answer(self, call: Call, reply: Reply, timeout: float | None, busy_s: float) -> None:
        try:
            is_answered = await self.wait_for_cluster(reply.done, timeout, reply, call.give_up)
        finally:
            if not reply.settled:
                call.give_up()
                self.calls.inbox._wake()  # ``close`` may be waiting for it
        if not is_answered:
            raise self.calls.timed_out(timeout or 0, busy_s, call.may_count)

    def wait_for_cluster(
        self, ready: Callable[[], object], timeout: float | None, signal: Signal,
        on_cancel: Callable[[], None] | None = None,
    ) -> Awaitable[bool]:  # fmt: skip
        """Wait for a caller. Raises ``NotConnected`` if uvicorn is to exit while the cluster is unavailable."""
        if not has_server():
            return self.runtime.wait(ready, timeout, signal, on_cancel=on_cancel)
        return wait_unless_exiting(
            lambda seconds: self.runtime.wait(ready, seconds, signal, on_cancel=on_cancel),
            timeout,
            self.calls.connection.not_connected,
            self._is_stuck(),
        )

    def _is_stuck(self) -> Callable[[], bool]:
        """A paused daemon leaves the copy current, so a long time without any progress counts as well."""
        member, now = self.calls.member, self.runtime.now
        progress, since = member.progress, now()

        def is_stuck() -> bool:
            nonlocal progress, since
            if member.progress != progress:
                progress, since = member.progress, now()
            return not self.calls.current or now() - since >= TRY_PATIENCE_S

        return is_stuck

    async def resume(self, timeout: float | None) -> Reply:
        """As a read, but continue from the best copy if the state is lost."""
        member = self.calls.member
        acceptance = Acceptance(member.told_loss)
        member.resuming.add(acceptance)
        try:
            return await self.call(None, timeout)
        finally:
            member.resuming.discard(acceptance)

    async def await_state(self, is_loaded: Callable[[], bool]) -> None:
        """Wait until the copy is loaded, unless the cluster is unavailable. Later calls raise any error."""
        calls, member, reply = self.calls, self.calls.member, Reply()
        call = calls.start(None, reply.settle, has_timeout=True)  # it fails if the state is lost or refused

        def is_over() -> bool:
            return is_loaded() or reply.settled or member.state in ("no quorum", "disconnected")

        try:
            before = None
            while before != member.progress:
                before = member.progress
                if await self.wait_for_cluster(is_over, FINISH_S, calls.stepped):
                    return
        finally:
            call.give_up()

    # -- closing

    async def finish_submitted(self, deadline: float) -> None:
        """Wait for the submitted writes while the member makes progress, until ``deadline``. Log what remains."""
        calls, member, before = self.calls, self.calls.member, None
        are_finished = partial(are_over, member.outbox.submitted())
        while before != member.progress and (rest := deadline - self.runtime.now()) > 0:
            before = member.progress
            if await self.runtime.wait(are_finished, min(rest, FINISH_S), calls.stepped):
                return
        if not are_finished():
            calls.report_unconfirmed(f"the program exits, and {member.waits_for()}")

    async def close(self, timeout: float | None) -> None:
        """Finish the submitted writes and a checkpoint, and leave. Then raise the error of those writes."""
        try:
            error = await self._finish(timeout)
        finally:
            left, deadline = self.leave(), self.runtime.now() + FINISH_S
            if await self.runtime.wait(self.ended.done, FINISH_S, self.ended):
                await self.runtime.wait(left.done, max(deadline - self.runtime.now(), 0), left)
        if error is not None:
            raise error

    def leave(self) -> Reply:
        """Close without waiting. Return the reply to the leave."""
        self.calls.begin_leaving()
        return self.calls.leave()

    def leave_when_finished(self) -> None:
        """As ``close``, but the member's own steps do the waiting. A failure of the writes is logged."""
        calls, member = self.calls, self.calls.member
        earlier = member.outbox.failure

        def leave_if_finished() -> None:
            if calls.error is None and not (member.outbox.has_submitted_writes or member.is_uploading):
                calls.stepped.listeners.discard(leave_if_finished)
                if (failure := member.outbox.failure) is not None and failure is not earlier:
                    calls.report_failure(failure_text(failure))
                self.leave()

        member.closing = True
        calls.stepped.listeners.add(leave_if_finished)
        calls.inbox._wake()

    async def _finish_and_leave(self) -> None:
        try:
            await self._finish(FINISH_S)
        finally:
            self.leave()

    async def _finish(self, timeout: float | None) -> Exception | None:
        """A program that always exits soon must still finish its checkpoint, or the log would only grow."""
        calls, member, self._is_closing = self.calls, self.calls.member, True
        if calls.error is not None:
            return None
        member.closing, earlier, busy_s = True, member.outbox.failure, calls.busy_s()
        writes = [call for call in member.outbox.calls() if call.is_write and not call.is_optional]
        for_writes = None if timeout is None else max(timeout, FINISH_S)  # a short one is no reason to drop them
        if not await self._while_progressing(partial(are_over, writes), for_writes):
            return calls.timed_out(for_writes or 0, busy_s, may_count=True)
        optional = [call for call in member.outbox.calls() if call.is_optional]
        await self.runtime.wait(lambda: are_over(optional) or not calls.current, GRACE_S, calls.stepped)
        if member.outbox.compaction.is_pending:
            calls.inbox._wake()  # it may be pausing
        await self._while_progressing(lambda: not member.is_uploading, timeout)
        return None if member.outbox.failure is earlier else member.outbox.failure

    async def _while_progressing(self, ready: Callable[[], bool], timeout: float | None) -> bool:
        """Wait until ``ready()``. Return ``False`` if the member makes no progress for a whole ``timeout``."""
        member = self.calls.member
        while True:
            before = member.progress
            if await self.runtime.wait(ready, timeout, self.calls.stepped):
                return True
            if member.progress == before or timeout == 0:
                return False
