"""What a replica for threads and one for asyncio share: how calls reach the member, and how it is driven."""

from __future__ import annotations

import inspect
import os
import time
from collections.abc import Callable
from typing import Any

from vsync.client.inbox import Ended
from vsync.client.membership import Membership, checked_message
from vsync.errors import MessageTooLarge, NotConnected, NotMember, VsyncError
from vsync.ipc.reply import Signal
from vsync.replication.copy import Machine
from vsync.replication.member import Member
from vsync.replication.outbox import MAX_WRITE, Call

__all__ = ["Calls", "plain"]


class Calls:
    """One thread or task calls ``step``. ``start`` is for any thread, and for signal handlers."""

    def __init__(self, group: Membership, machine: Machine) -> None:
        self.group, group.confirms = group, True
        self.member = Member(group, machine, os.urandom(16))
        self.error: Callable[[], Exception] | None = None  #: of all calls, when it has ended
        self.stepped = Signal()
        group.send_buffer.changed.listeners.add(lambda: group.wake() if group.send_buffer.failure else None)

    def start(self, data: bytes | None, done: Callable[[Any, Exception | None], None]) -> Call:
        """Begin a write, or without ``data`` a look at the state. Raises ``TypeError``, ``MessageTooLarge``."""
        call = Call(data, done)
        self.member.outbox.waiting.append(call)
        if self.error is not None:
            self.member.outbox.fail_waiting(self.error)
        self.group.wake()
        return call

    def step(self, wait: bool) -> bool:
        """Take an event, and let the member act. Return whether an event has come. Raises what ends the member."""
        member = self.member
        event = self.group.take(self.patience() if wait else 0)
        now = time.monotonic()
        if event is not None:
            member.handle(event, now)
        member.act(now)
        failure = self.group.send_buffer.failure
        if failure and not isinstance(failure, NotMember) and not self.group.has_events():
            raise failure
        if self.stepped.listeners:
            self.stepped.notify()
        return event is not None

    def handed_over(self) -> Callable[[], bool]:
        """Begin to close. Return what is true when the member may leave."""
        self.member.closing = True
        self.group.wake()
        return lambda: bool(self.error) or self.member.handed_over is not None

    def patience(self) -> float | None:
        """Return the seconds until ``step`` is due without an event."""
        return None if self.member.due is None else max(self.member.due - time.monotonic(), 0)

    def end(self, cause: BaseException) -> None:
        """No call can succeed any more."""
        name = self.group.name

        def error() -> Exception:
            if isinstance(cause, Ended):
                return NotMember(f"the replica of {name!r} is closed")
            if isinstance(cause, NotConnected):
                return type(cause)(str(cause))
            failure = VsyncError(f"the replica of {name!r} has ended: {type(cause).__name__}: {cause}")
            failure.__cause__ = cause
            return failure

        self.error = self.error or error
        self.member.active = False
        self.member.sending.clear()
        self.member.outbox.fail(self.error)
        self.stepped.notify()

    def timed_out(self, seconds: float | None) -> TimeoutError:
        """Return the error of a call that has had no answer in time."""
        why = self.member.waits_for()
        return TimeoutError(
            f"{self.group.name!r} has not answered within {seconds:g} s: {why}. A write may still be done"
        )

    @staticmethod
    def checked(data: bytes) -> bytes:
        """Return a write as ``bytes``. Raises ``TypeError``, ``MessageTooLarge``."""
        data = checked_message(data, "safe")
        if len(data) > MAX_WRITE:
            raise MessageTooLarge(f"write of {len(data)} bytes; the limit is {MAX_WRITE}")
        return data


def plain(**functions: object) -> None:
    """Raise ``TypeError`` for a coroutine function, which nobody would await."""
    for name, function in functions.items():
        if inspect.iscoroutinefunction(function):
            raise TypeError(f"{name} must be a plain function; let it start a task for what has to wait")
