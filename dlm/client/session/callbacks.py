"""The callbacks of a client: ``on_lost``, ``on_blocking``, ``on_state``. One worker makes the calls, in this order.

They cannot run in the channel's reader thread, as that must not block. The worker also checks the lease, as a node
that is stopped or cut off cannot push a loss. It visits all handles only after a change that may concern them all.
"""

from __future__ import annotations

import heapq
import inspect
import itertools
import logging
from collections import deque
from collections.abc import Callable, Sequence
from contextvars import ContextVar, copy_context
from functools import partial
from types import FunctionType, MethodType
from typing import Any, Protocol

from dlm.client.session.core.base_session import BaseSession
from dlm.client.session.core.lock_record import Record
from dlm.client.session.core.states import DAEMON_GONE, SUSPENDED
from dlm.client.session.flows import LockDriver
from dlm.types.locks import Mode
from vsync.flows.deadline import GRACE_S
from vsync.flows.dialer import Dialer
from vsync.helpers.cpython import from_c
from vsync.ipc.reply import Signal

OnLost = Callable[..., object]  #: with the handle and the reason, once it is ``fitted``
OnBlocking = Callable[..., object]  #: likewise, with the handle and the mode that another client asks for

STATE_POLL_S = 0.1  #: no push tells of a lease that is back, or of a daemon that is
_DEFERS_BODY = inspect.CO_COROUTINE | inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR

#: True in a callback, and in the tasks that it starts.
_in_callback = ContextVar("dlm-in-callback", default=False)
_log = logging.getLogger("dlm")


def fitted(callback: Callable[..., object], call: str, awaits: bool = False) -> Callable[..., object]:
    """Return what to call for a callback of the program. ``call`` shows the form, as in ``on_lost(held, reason)``.

    Raises ``TypeError`` for one that cannot work. ``awaits`` says that the caller awaits coroutines.
    """
    count = call.count(",") + 1
    function, bound = (callback.__func__, 1) if type(callback) is MethodType else (callback, 0)
    code = function.__code__ if type(function) is FunctionType else None
    if code and code.co_argcount == bound + count and not (code.co_kwonlyargcount or code.co_flags & _DEFERS_BODY):
        return callback  # the usual case, without the cost of a signature
    if (fault := _fault_of(callback, count, awaits)) is not None:
        raise TypeError(f"{callback!r} cannot work as {call}: {fault}")
    if (accepts := _accepts(callback, count)) is None:
        return lambda *args: _call_builtin(callback, args)
    # A decorator's wrapper accepts anything, and passes it on.
    wraps_plain = _accepts(callback, count, unwraps=True) is False and _accepts(callback, 0, unwraps=True)
    if not accepts or (wraps_plain and _accepts(callback, 0)):
        return lambda *_: callback()
    return callback


def _fault_of(callback: Callable[..., object], count: int, awaits: bool) -> str | None:
    if not callable(callback):
        return "it is not callable; pass the function itself, without calling it"
    if _accepts(callback, count) is False and not _accepts(callback, 0):
        return "it has other parameters; pass a function that takes these arguments, or none"
    if _accepts(callback, count) is None:  # a builtin, or a mock that only claims to be a function
        return None
    for function in (callback, type(callback).__call__):
        if inspect.iscoroutinefunction(function) and not awaits:
            return "only dlm.AsyncClient awaits a coroutine function; pass a plain function"
        if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
            return "calling a generator function does not run its body; pass a function without `yield`"
    return None


def _accepts(callback: Callable[..., object], count: int, unwraps: bool = False) -> bool | None:
    """Return whether it can be called with ``count`` arguments, or ``None`` for a builtin that does not say."""
    try:
        signature = inspect.signature(callback, follow_wrapped=unwraps)
    except (TypeError, ValueError):
        return None
    try:
        signature.bind(*range(count))
    except TypeError:
        return False
    return True


def _call_builtin(callback: Callable[..., object], args: tuple[object, ...]) -> object:
    try:
        return callback(*args)
    except TypeError as error:
        if not from_c(error):  # it took the arguments, and has run Python code
            raise
    return callback()


class Watched(Protocol):
    """A handle of any kind; ``AnyHandle`` explains its members."""

    @property
    def _records(self) -> Sequence[Record]: ...
    @property
    def released(self) -> bool: ...
    def _loss_now(self) -> str | None: ...
    def _lease_rest_s(self) -> float: ...
    def _take_blocking(self) -> Mode | None: ...
    def _saw_invalid(self) -> None: ...
    def _was_notified(self) -> None: ...


class Subscription:
    """What to call for one handle. It keeps the handle alive, so that the program need not."""

    __slots__ = ("due_us", "held", "listener", "number", "on_blocking", "on_lost")

    listener: Callable[[], None]  #: of the signals of its locks

    def __init__(self, number: int, held: Watched, on_lost: OnLost | None, on_blocking: OnBlocking | None) -> None:
        self.number = number
        self.due_us = 0  #: when it is checked without any news
        self.held = held
        self.on_lost = on_lost
        self.on_blocking = on_blocking


class HandleWatch:
    """Watches lock handles and the state of their connection."""

    def __init__(self, connection: Dialer[Any], driver: LockDriver) -> None:
        self.driver = driver
        self.called = Signal()  #: an ``on_lost`` has returned
        self.states: deque[tuple[str, str]] = deque(maxlen=100)  #: those that may have passed before the next look
        self._connection = connection
        self._entries: dict[int, Subscription] = {}  #: by number
        self._numbers = itertools.count()
        self._changed: deque[int] = deque()  #: the numbers of those that the next look checks
        self._has_news = False  #: the next look checks all
        self._schedule: list[tuple[int, int]] = []  #: the worker's heap of ``due_us`` and number; some are stale
        self._awaited = 0  #: the number that ``caught_up`` has last found due
        self._reported = "offline"
        self._telling: set[Watched] = set()  #: handles whose ``on_lost`` runs
        self._wake = driver.worker("dlm-on-lost", self._look)

    def add(self, held: Watched, on_lost: OnLost | None, on_blocking: OnBlocking | None = None) -> Subscription:
        """Watch ``held`` until it is released or lost. ``on_lost`` is called once, also if its lease runs out."""
        entry = Subscription(next(self._numbers), held, on_lost, on_blocking)
        entry.listener = partial(self._notice_one, entry.number)
        for record in held._records:
            record.observe().listeners.add(entry.listener)
        self._entries[entry.number] = entry
        entry.listener()
        return entry

    def remove(self, entry: Subscription) -> None:
        """Stop watching. Doing it twice is not an error."""
        self._entries.pop(entry.number, None)
        for record in entry.held._records:
            record.observe().listeners.discard(entry.listener)

    def notice(self) -> None:
        """Look soon, as something may have changed."""
        if self._entries or self._connection.on_state:
            self._has_news = True
            self._wake()

    def _notice_one(self, number: int) -> None:
        self._changed.append(number)
        self._wake()

    def excused(self) -> list[Record]:
        """Return the locks whose ``on_lost`` the caller cannot wait for, as it is a callback itself."""
        return [record for held in self._due() for record in held._records] if _in_callback.get() else []

    def _due(self) -> list[Watched]:
        lost = [entry.held for entry in self._entries.copy().values() if self._is_due(entry)]
        return lost + list(self._telling)

    def caught_up(self) -> bool:
        """True if no ``on_lost`` is due or runs that the caller can wait for."""
        if _in_callback.get():
            return True
        if self._telling or self._is_due(self._entries.get(self._awaited)):
            return False
        # The worker reports the newest loss last. Until then, a call need not search again.
        for entry in reversed(self._entries.copy().values()):
            if self._is_due(entry):
                self._awaited = entry.number
                return False
        return not self._telling  # read last, as in ``_due``

    @staticmethod
    def _is_due(entry: Subscription | None) -> bool:
        return bool(entry and entry.on_lost and entry.held._loss_now())

    async def catch_up(self, session: BaseSession, generation: int) -> None:
        """Let ``on_lost`` report an eviction before the caller gets a lock of the new ``generation``.

        The wait has a limit, as a callback may itself wait for the caller.
        """
        self.notice()
        await self.driver.wait(self.caught_up, GRACE_S, self.called)
        session.root.generation = generation

    def _look(self) -> float | None:
        connection = self._connection
        states = [self.states.popleft() for _ in range(len(self.states))] + [connection.state()]
        try:
            self._check_due(bool(connection.on_state) and {state for state, _ in states} != {self._reported})
        except BaseException:  # a signal handler has raised in the event loop
            self._has_news = True
            raise
        for state, reason in states:
            if state != self._reported and connection.on_state:
                self._reported = state
                for callback in connection.on_state:
                    self._call(callback, state, reason)
        rests = [max((due_us - connection.clock_us()) / 1e6, 0.001) for due_us, _ in self._schedule[:1]]
        if connection.on_state and self._reported != "closed":
            connection.look_for_daemon()
            rests.append(STATE_POLL_S)
        return min(rests, default=None)

    def _check_due(self, is_new_state: bool) -> None:
        """Check the handles that have changed or whose time has come, in the order of their subscriptions."""
        has_news, self._has_news = self._has_news or is_new_state, False  # first: later news cause another look
        clock_us, entries, schedule = self._connection.clock_us, self._entries, self._schedule
        numbers, now = {self._changed.popleft() for _ in range(len(self._changed))}, clock_us()
        if has_news:
            numbers = set(entries.copy())
            schedule.clear()
        while schedule and schedule[0][0] <= now:
            due_us, number = heapq.heappop(schedule)
            if (entry := entries.get(number)) is not None and entry.due_us == due_us:
                numbers.add(number)
        for number in sorted(numbers):
            if (entry := entries.get(number)) is None:
                continue
            self._check(entry)
            if number in entries:
                due_us = clock_us() + int((entry.held._lease_rest_s() if entry.on_lost else 1.0) * 1e6)
                if has_news or not now < entry.due_us <= due_us:  # or it is in the schedule, and early enough
                    entry.due_us = due_us
                    heapq.heappush(schedule, (due_us, number))
        if not entries:
            schedule.clear()

    def _check(self, entry: Subscription) -> None:
        held = entry.held
        reason = held._loss_now()
        if reason == SUSPENDED and any(
            each.session.lease() == (0, 0) and each.loss_now() for each in held._records
        ):
            reason = DAEMON_GONE  # a node that ends a session says so in the lease first, then in a frame
        if reason is not None and entry.on_lost is not None:
            self._telling.add(held)
            held._saw_invalid()  # before the call, which may stop the work, or wait for the lock
            self._call(entry.on_lost, held, reason, then=lambda: self._told(entry))
            entry.on_lost = None
        elif reason is None and entry.on_blocking is not None and (mode := held._take_blocking()) is not None:
            self._call(entry.on_blocking, held, mode)
        # After the lease has run out it may be valid again, and block others.
        may_call_again = reason is None or (reason == SUSPENDED and entry.on_blocking is not None)
        if held.released or not may_call_again:
            self.remove(entry)

    def _told(self, entry: Subscription) -> None:
        entry.held._was_notified()
        entry.on_lost = None
        self._telling.discard(entry.held)
        self.called.notify()

    def _call(self, callback: Callable[..., object], *args: object, then: Callable[[], object] = bool) -> None:
        context = copy_context()
        context.run(_in_callback.set, True)
        try:
            context.run(self.driver.call_back, lambda: callback(*args), then)
        except (SystemExit, KeyboardInterrupt):  # in an event loop they end the program
            then()  # the loop runs again for the cleanup, which a second call would interrupt
            raise
        except BaseException:  # noqa: BLE001 - code of the program; the next callback must still run
            _log.exception("a callback of %r failed", args[0])
            then()
