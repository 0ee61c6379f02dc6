"""The life of a replica, written once for threads, asyncio and the simulator: running, calling and closing.

These coroutines wait only through their ``Runtime``. The runtime of threads blocks and never suspends them.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Generic, TypeVar

from vsync.client.membership import Membership
from vsync.client.redial import Redial
from vsync.client.session_groups import FINISH_S
from vsync.errors import NotConnected
from vsync.helpers.forked import close_in_child
from vsync.ipc.reply import Reply, Signal
from vsync.replication.copy import Machine
from vsync.replication.driver.calls import Calls
from vsync.replication.driver.runtime import Runtime
from vsync.replication.driver.snapshot import Snapshot
from vsync.replication.driver.succession import WAIT_S

#: How long the close of a replica with a snapshot file waits for a quorum, or for another member. When everything
#: stops, neither comes, and a supervisor kills the program soon, often after 10 s.
ISOLATED_S = 2.0
#: The default timeout of ``close``. A program that passes a longer one has chosen to wait for slow members.
_USUAL_S = FINISH_S

G = TypeVar("G", bound=Membership)


class Driver(Generic[G]):
    """Drives the member of a joined ``group``. Spawn ``run`` once; any other thread or task may call the rest."""

    def __init__(
        self,
        runtime: Runtime,
        group: G,
        machine: Machine,
        redial: Redial,
        *,
        permissions: int | None,
        reconnect: bool,
        version: int,
        snapshot: Snapshot | None = None,
    ) -> None:
        self._runtime, self._snapshot = runtime, snapshot
        self.calls = Calls(
            runtime, group, machine, redial, permissions=permissions, reconnect=reconnect, version=version
        )
        if snapshot is not None:
            snapshot.start(runtime, self.calls.member, machine)
        self.ended = Reply()  #: settled when ``run`` has returned; its result is the exception that stopped it
        self._is_closing = self._was_cancelled = False
        self._close_timeout: float | None = FINISH_S  #: that of the program's latest ``close``
        self._writes_done: Reply | None = None  #: the answer to a read that follows the last submitted write
        self._opened_at = runtime.now()
        close_in_child(self._on_fork)

    # -- running

    async def run(self) -> None:
        """Pass the events to the member until it stops. Only this flow calls the program's functions."""
        calls, runtime = self.calls, self._runtime
        try:
            while not calls.succession.may_step():
                await runtime.wait(calls.succession.may_step, WAIT_S, Signal())
            while True:
                try:
                    patience = calls.patience() if self._snapshot is None else await self._use_disk(self._snapshot)
                    event = await runtime.take(calls.inbox, patience)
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
            await self._wait_until_saved()
            if not calls.is_closed:  # then it has waited already
                await runtime.wait(left.done, FINISH_S, left)
        except BaseException as cause:
            if calls.cause is None:  # the exit has stopped it already if its event loop was closed
                self.stop(cause)
            raise
        finally:
            self.ended.settle(self.calls.cause, None)

    async def _use_disk(self, snapshot: Snapshot) -> float | None:
        """Do what is due with the file. Return the seconds until the next step is due without an event."""
        calls = self.calls
        if snapshot.patience() == 0:
            await snapshot.look_again()
            calls.inbox.wake()
        if calls.member.origin.must_mark:
            await snapshot.mark_used()
            calls.inbox.wake()
        return min((each for each in (calls.patience(), snapshot.patience()) if each is not None), default=None)

    def stop(self, cause: BaseException) -> Reply:
        """Fail all calls, leave and begin to save. Return the reply to the leave. ``run`` must not step again."""
        calls = self.calls
        try:
            calls.end(cause)
            return calls.leave()  # it may raise if the event loop is closed
        finally:
            if self._snapshot is not None:  # a successor may already be changing the program's state
                self._snapshot.finish(calls.is_intact and not calls.succession.superseded, calls.is_within_batch)

    async def _wait_until_saved(self) -> None:
        """There is no limit, because the program would exit and lose the state."""
        if self._snapshot is None:
            return
        if self.calls.cause is None:  # the member has not stopped, and a callback may block it permanently
            self._snapshot.log_delay()
        else:
            await self._runtime.wait(self._snapshot.finished.done, None, self._snapshot.finished)

    def _close_after_cancellation(self) -> None:
        """A shutdown cancels all tasks, including this one, and the program's ``close`` still needs it.

        The shutdown also waits for this task, and the program may never call ``close``, so the replica closes by
        itself. The task was waiting for an event, so the copy is intact.
        """
        self._was_cancelled = True
        if not self._is_closing:
            self._runtime.spawn(self._finish_and_leave())

    def _on_fork(self) -> None:
        self._snapshot = None
        self.calls.on_fork()
        self.ended.settle(None, None)

    # -- calls

    async def call(self, data: bytes | None, timeout: float | None, version: int = 0) -> Reply:
        """Write, or without ``data`` wait until the copy is up to date. Raises if ``timeout`` expires.

        The answer is returned even if it is an error, because a coroutine cannot raise ``StopIteration``.
        """
        calls, reply = self.calls, Reply()
        busy_s = calls.busy_s()
        call = calls.start(data, reply.settle, version, timeout is not None)
        try:
            if not await self._runtime.wait(reply.done, timeout, reply, call.give_up):
                raise calls.timed_out(timeout or 0, busy_s, is_write=data is not None)
        finally:
            if not reply.settled:
                call.give_up()
        return reply

    async def resume(self, timeout: float | None) -> Reply:
        """As a read, but continue from the best copy if the state is lost."""
        member = self.calls.member
        member.resuming = not member.active
        try:
            return await self.call(None, timeout)
        finally:
            member.resuming = False

    # -- closing

    async def close(self, timeout: float | None) -> None:
        """Finish the submitted writes, hand over, leave and save. Then raise the error of those writes."""
        self._close_timeout = timeout
        try:
            error = await self._finish_and_hand_over()
        finally:
            left, deadline = self.leave(), self._runtime.now() + FINISH_S
            if await self._runtime.wait(self.ended.done, FINISH_S, self.ended):
                await self._runtime.wait(left.done, max(deadline - self._runtime.now(), 0), left)
            await self._wait_until_saved()
        if error is not None:
            raise error

    def leave(self) -> Reply:
        """Close without a handover and without waiting. Return the reply to the leave."""
        self.calls.begin_leaving()
        return self.calls.leave()

    async def _finish_and_leave(self) -> None:
        try:
            await self._finish_and_hand_over()
        finally:
            self.leave()

    async def _finish_and_hand_over(self) -> Exception | None:
        """The copy is worth handing over even if the last writes have failed."""
        calls, self._is_closing = self.calls, True
        if calls.error is not None:
            return None
        error = await self._finish_writes()
        calls.begin_hand_over()
        if not await self._wait_for_hand_over() and self._snapshot is not None:
            self._runtime.expired_handovers.append(self._runtime.now())
        return error

    async def _wait_for_hand_over(self) -> bool:
        """The short wait is repeated if this member was the slow one, for example in ``save`` for a joiner."""
        calls, with_file = self.calls, self._share_of_wait()
        timeout = partial(self._hand_over_timeout, with_file)
        usual = _USUAL_S if self._close_timeout is None else min(self._close_timeout, _USUAL_S)
        repeat_until = self._runtime.now() + usual
        while True:
            busy_s = calls.busy_s()
            if await self._while_progressing(calls.may_leave, lambda: calls.member.answers, timeout):
                return True
            if calls.busy_s() - busy_s <= with_file / 4 or self._runtime.now() >= repeat_until:
                return False

    async def _finish_writes(self) -> Exception | None:
        calls = self.calls
        if self._writes_done is None:
            if not calls.member.outbox.has_writes():
                return None
            self._writes_done = Reply()
            calls.start(None, self._writes_done.settle)
        done, busy_s = self._writes_done, calls.busy_s()
        if await self._while_progressing(done.done, lambda: calls.member.progress, self._writes_timeout):
            return done.error
        return calls.timed_out(self._writes_timeout() or 0, busy_s, is_write=True)

    def _writes_timeout(self) -> float | None:
        """A short timeout only shortens the handover. It is no reason to drop writes."""
        if self._should_save_soon():  # the replicas of a program close one after the other, but wait together
            return 0 if self.calls.not_current_s() >= ISOLATED_S else ISOLATED_S
        return None if self._close_timeout is None else max(self._close_timeout, FINISH_S)

    def _hand_over_timeout(self, with_file: float) -> float | None:
        """A member that hangs looks like one that stays, so a file shortens the usual wait in any case."""
        timeout = self._close_timeout
        is_usual = timeout is not None and timeout <= _USUAL_S
        if self._should_save_soon() or (self._snapshot is not None and is_usual):
            return with_file if timeout is None else min(timeout, with_file)
        return timeout

    def _share_of_wait(self) -> float:
        """Each handover that has just expired halves the next wait, so all together take twice ``ISOLATED_S``."""
        since = max(self._opened_at, self._runtime.now() - _USUAL_S)
        return ISOLATED_S / (1 << sum(at > since for at in self._runtime.expired_handovers.copy()))

    def _should_save_soon(self) -> bool:
        return self._snapshot is not None and self.calls.member.is_isolated

    async def _while_progressing(
        self, ready: Callable[[], bool], progress: Callable[[], int], timeout: Callable[[], float | None]
    ) -> bool:
        """Wait until ``ready()``. Return ``False`` if ``progress()`` stays the same for a whole ``timeout()``."""

        def is_over(seconds: float | None) -> bool:
            return ready() or timeout() != seconds

        while True:
            before, seconds = progress(), timeout()
            was_woken = await self._runtime.wait(partial(is_over, seconds), seconds, self.calls.stepped)
            if ready():
                return True
            if not was_woken and progress() == before:
                return False
