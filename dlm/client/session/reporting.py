"""Logs below WARNING, and the reports of locks. A program that wants neither never imports this module."""

from __future__ import annotations

import contextlib
import logging
import threading
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from logging import DEBUG, INFO
from typing import TYPE_CHECKING, Any, TypeVar

from dlm.client.session.core.lock_record import OWN_ACTS, Record
from dlm.client.session.core.states import GRANTED, REQUESTED, SUSPENDED
from dlm.client.session.flows import LockDriver
from dlm.client.session.keeping.verdicts import LONG_WAIT_US
from dlm.client.session.loss_log import LOCKS_LOG, NAMES_PER_LINE, SESSIONS_LOG, UNWRITTEN, describe, is_enabled
from dlm.errors import LockCancelled, LockTimeout
from dlm.types.locks import LockReport, Mode
from dlm.types.names import name_text
from dlm.types.why import Why, holders_text
from vsync.flows.deadline import GRACE_S
from vsync.flows.dialer import SILENT
from vsync.flows.flow import Flow
from vsync.ipc.reply import Reply

if TYPE_CHECKING:
    from dlm.client.session.core.base_session import BaseSession


# -- observer --------------------------------------------------------------------------------------------------
# What a client tells its operator: the loggers ``dlm.sessions`` and ``dlm.locks``, and ``on_report``.
#
# Nothing here is a *look* (``states.py``): it reads records, and never calls a handle's ``valid`` or ``check``.
#
# A lock costs nothing for the lines at INFO, because a poll finds the suspensions and the long waits. Only for a
# callback or for DEBUG are single locks timed; the fast paths test ``Session.observers`` for that. Reading a log
# level would cost a cached lock too much, so ``follow_levels`` does it for each new session, and in the background.

R = TypeVar("R")

POLL_US = 1_000_000  #: between two polls, unless the lease expires earlier
ALERT_POLL_US = 100_000  #: while a lock is suspended or has no lease, because no push tells of its return
LOCKS_PER_POLL = 1000  #: more locks are polled less often
WAITS_PER_POLL = 10  #: the node is asked about so many long waits at a time


class _Hold:
    """A grant that has yet to be reported. It does not refer to the handle, which would hide its drop."""

    listener: Callable[[], object]

    def __init__(self, report: LockReport, records: Sequence[Record], granted_at: int) -> None:
        self.report, self.records, self.granted_at = report, records, granted_at
        self.is_queued = False

    def end(self) -> tuple[str, str] | None:
        """Return the outcome and the reason, or ``None`` while it is held."""
        is_over = True
        for record in self.records:
            if record.lost in OWN_ACTS:
                return "released", record.lost
            if record.lost or record.noticed_loss or (record.released and record.doubt):
                return "lost", record.lost or record.noticed_loss or SUSPENDED
            is_unwatched = record.is_dropped and record.serial not in record.session.keeper.locks
            if is_unwatched and record.is_registered and (closed := record.session.closed):
                return "released" if closed in OWN_ACTS else "lost", closed
            is_over &= record.released or (is_unwatched and not record.is_registered)
        return ("released", "") if is_over else None


class Observer:
    """That of one connection. The journal's worker polls; any thread may call the public methods."""

    def __init__(self, connection: Any) -> None:
        self._connection = connection
        self._observers: dict[object, Callable[[LockReport], object]] = connection.observers
        self.journal = Journal(lambda: connection.background, self._poll)
        self._session: BaseSession | None = None  #: the open one
        self._holds: dict[_Hold, None] = {}
        self._suspended: dict[Record, int] = {}  #: since when
        self._poll_at = 0  #: 0 while the worker does not poll
        # Only the worker uses the rest.
        self._had_lease = False  #: at the last poll
        self._waits: dict[Record, int | None] = {}  #: since when; ``None`` once the wait has been dealt with
        self._questions: list[tuple[Sequence[Record], int, list[Reply]]] = []  #: with their time and replies

    def follow_levels(self) -> None:
        """Start or stop what the level of ``dlm.locks`` requires."""
        if is_enabled(LOCKS_LOG, DEBUG):
            self._observers[None] = _log_report
        else:
            self._observers.pop(None, None)
        if not self._poll_at and self._session is not None and is_enabled(LOCKS_LOG, INFO):
            self.journal.wake()

    # -- sessions

    def opened(self, session: BaseSession) -> None:
        """A session has begun. This may be called again."""
        if session is self._session:
            return
        if self._session is not None:  # a remote client leaves its node, and the channel reports its end later
            self.closed(self._session)
        self._session = session
        self._log_session(session, "session_opened", "is open")
        self.follow_levels()
        if session.closed:  # before this call
            self.closed(session)

    def closed(self, session: BaseSession) -> None:
        """A session has ended. This may be called again."""
        if session is self._session:
            self._session, reason = None, session.closed or "moved"
            self._log_session(session, "session_closed", f"is closed: {session.cause(reason)}", reason=reason)
        for hold in self._holds.copy():  # no signal tells of a lock whose handle was dropped
            self._notice(hold)

    def _log_session(self, session: BaseSession, event: str, text: str, **fields: object) -> None:
        welcome = session.channel.welcome
        number, node = welcome.get("session"), welcome.get("node", {}).get("name")
        fields |= {"event": event, "session": number, "node": node}
        self.journal.log(SESSIONS_LOG, INFO, "session %s at node %s %s", number, node, text, **fields)

    # -- single locks

    def timed(self, kind: str, space: str, name: bytes, request: Flow[R]) -> Flow[R]:
        """Return a flow that reports the outcome of ``request``, whose result is a handle.

        The result of a look at a job's record is whether it is done. If it is not, a request for the lock follows.
        """
        return self._timed(LockReport(kind, space, name), request) if self._observers and kind else request

    async def _timed(self, report: LockReport, request: Flow[Any]) -> Any:
        clock_us = self._connection.clock_us
        began = clock_us()
        try:
            held = await request
        except BaseException as error:
            report.wait_s = (clock_us() - began) / 1e6
            report.outcome, report.reason = _outcome_of(error), getattr(error, "reason", type(error).__name__)
            self.journal.add(partial(self._deliver, report))
            raise
        report.wait_s = (clock_us() - began) / 1e6
        if held is True:
            report.outcome, report.hold_s = "released", 0.0
            self.journal.add(partial(self._deliver, report))
        elif held is not False:
            self._granted(report, held._records)
        return held

    def reused(self, record: Record) -> None:
        """The program gets a cached lock, without any wait."""
        self._granted(LockReport("lock", record.space, record.name), (record,))

    def _granted(self, report: LockReport, records: Sequence[Record]) -> None:
        """The program gets a handle. Report it when it is released or lost."""
        if None in self._observers:
            first, text = records[0], "%s %r was granted in %s after %.3f s (fence %d)"
            args = report.kind, report.name, first.mode.name, report.wait_s, first.fence
            self.journal.log(
                LOCKS_LOG, DEBUG, text, *args, event="lock_granted", fence=first.fence, **_fields(report)
            )
        hold = _Hold(report, records, self._connection.clock_us())
        hold.listener = partial(self._notice, hold)
        self._holds[hold] = None
        for record in records:
            record.observe().listeners.add(hold.listener)
        if not self._poll_at:
            self.journal.wake()

    def _notice(self, hold: _Hold) -> None:
        """Queue the report if the hold is over. After an interrupt, the next poll does it."""
        if not hold.is_queued and (end := hold.end()):
            report = hold.report
            if report.hold_s is None:
                report.outcome, report.reason = end
                report.hold_s = (self._connection.clock_us() - hold.granted_at) / 1e6
            if not self.journal.add(partial(self._finish, hold)):
                self._forget(hold)
            hold.is_queued = True

    def _forget(self, hold: _Hold) -> bool:
        """Return ``False`` the second time, because two threads may have noticed the end."""
        for record in hold.records:
            record.observe().listeners.discard(hold.listener)
        hold.listener = bool  # or the cycle would wait for the garbage collector
        return self._holds.pop(hold, False) is None

    def _finish(self, hold: _Hold) -> None:
        if self._forget(hold):
            self._deliver(hold.report)

    def _deliver(self, report: LockReport) -> None:
        for callback in self._observers.copy().values():
            with contextlib.suppress(Exception):  # it logs a failure, and the log handler may be what fails
                self._connection.watch._call(callback, report)

    # -- the poll

    def _poll(self) -> float | None:
        connection, now = self._connection, self._connection.clock_us()
        if now < self._poll_at and not (self._had_lease and now >= self._lease()[1]):
            return self._rest_s(now)
        self._had_lease = now < self._lease()[1]
        self._poll_at = now + POLL_US  # or ``follow_levels`` would wake the worker again
        self.follow_levels()
        for hold in self._holds.copy():
            for record in hold.records:
                if 0 < record.hold_until <= now:
                    _loss_of(record, now)
            self._notice(hold)
        session, pause_us, records = self._session, POLL_US, list[Record]()
        if logs := is_enabled(LOCKS_LOG, INFO):
            records = [kept.record for kept in connection.keeper.locks.copy().values()]
            records += session.registered.copy().values() if session else ()
            pause_us = self._poll_suspensions(records, now)
            self._poll_waits(records, now)
        else:
            self._suspended, self._waits, self._questions = {}, {}, []
        self._poll_at = 0  # first: either a new session or hold reads this, or this finds it
        if not (self._holds or (logs and (self._session or records or self._suspended))):
            return None
        pause_us *= 1 + (len(records) + len(self._holds)) // LOCKS_PER_POLL
        self._poll_at = now + pause_us
        return self._rest_s(now)

    def _rest_s(self, now: int) -> float:
        """Return when to run again. However many locks there are, the expiry of the lease must not be missed."""
        rest_us = self._poll_at - now
        return max(min(rest_us, self._lease()[1] - now) if self._had_lease else rest_us, 0) / 1e6

    def _lease(self) -> tuple[int, int]:
        return session.lease() if (session := self._session) else (0, 0)

    def saw_suspended(self, record: Record) -> None:
        """The program has seen a suspension, which may be over before the next poll."""
        if record not in self._suspended and is_enabled(LOCKS_LOG, INFO):
            self._poll_at, self._suspended[record] = 0, 0
            self.journal.wake()

    def _poll_suspensions(self, records: Sequence[Record], now: int) -> int:
        """Log the locks that were suspended or have returned. Return the µs until the next poll."""
        session, suspended = self._session, self._suspended
        generation, deadline = self._lease()
        held = [record for record in records if record.life is GRANTED and record.relied_on]
        if now < deadline:
            held = [each for each in held if each.generation != generation or each.session.root is not session]
        by_cause: dict[str, list[Record]] = {}
        returned: dict[Record, int] = {}
        for record in dict.fromkeys([*held, *suspended.copy()]):
            reason, since = _loss_of(record, now), suspended.get(record)
            if since == 0 or (since is None and reason == SUSPENDED):
                since = suspended[record] = now
                by_cause.setdefault(record.explain(SUSPENDED), []).append(record)
            if since is not None and reason != SUSPENDED:
                del suspended[record]
                if reason is None and record.is_registered and not (record.released or record.noticed_loss):
                    returned[record] = since
        for cause, group in by_cause.items():
            self._log_locks(group, "lock_suspended", f"suspended: {cause}")
        if returned:
            seconds = (now - min(returned.values())) / 1e6
            self._log_locks([*returned], "lock_returned", f"valid again after {seconds:.1f} s", suspended_s=seconds)
        return ALERT_POLL_US if held or suspended else POLL_US

    def _log_locks(self, records: Sequence[Record], event: str, state: str, **fields: object) -> None:
        names = describe([(record, record.fence) for record in records])
        subject = f"lock {names} is" if len(records) == 1 else f"locks {names} are"
        fields |= {"lock": name_text(records[0].name), "space": records[0].space, "count": len(records)}
        self.journal.log(LOCKS_LOG, INFO, "%s %s", subject, state, event=event, **fields)

    def _poll_waits(self, records: Sequence[Record], now: int) -> None:
        """Ask the node about the requests that have waited for long. Calls for the same names share a line."""
        waiting = [record for record in records if _is_waiting(record)]
        waits = self._waits = {record: self._waits.get(record, now) for record in waiting}
        by_caller: dict[int, list[Record]] = {}  # a multi-lock is one wait
        for record, since in waits.items():
            if since is not None and now - since >= LONG_WAIT_US:
                by_caller.setdefault(id(record.caller), []).append(record)
        by_names: dict[object, list[list[Record]]] = {}
        for call in by_caller.values():
            by_names.setdefault(tuple([(record.space, record.name) for record in call]), []).append(call)
        for calls in [*by_names.values()][:WAITS_PER_POLL]:
            waits.update({record: None for call in calls for record in call})
            asked = [each.session.request("why", {"space": each.space, "name": each.name}) for each in calls[0]]
            self._questions.append((calls[0], now, asked))
        questions, self._questions = self._questions, []
        for question in questions:
            wanted, asked_at, asked = question
            if now < asked_at + GRACE_S * 1e6 and False in [reply.settled for reply in asked]:
                self._questions.append(question)
            else:
                names, cause = describe([(record, 0) for record in wanted]), _cause_of_wait(asked)
                fields = {"event": "long_wait", "lock": name_text(wanted[0].name), "space": wanted[0].space}
                text = "a request for %s has waited for more than %d s: %s"
                self.journal.log(LOCKS_LOG, INFO, text, names, LONG_WAIT_US // 1_000_000, cause, **fields)


def _loss_of(record: Record, now: int) -> str | None:
    """Asking would make the expiry of a hold limit final, although a renewal that is in flight still counts."""
    is_renewing = record.limit is not None and record.hold_until <= now < record.limit.covered_until
    return (record.lost or SUSPENDED) if is_renewing else record.loss_now()


def _is_waiting(record: Record) -> bool:
    return (record.life is REQUESTED and record.mode is not Mode.NL and not record.released) or record.converting


def _cause_of_wait(asked: Sequence[Reply]) -> str:
    answers = [Why._from_answer(reply.result) for reply in asked if reply.result]
    causes = [each.text for why in answers for each in why.withheld if each.reason != "stable"]
    causes += filter(None, map(holders_text, answers))
    if not answers:
        return str(asked[0].error or SILENT)
    return "; ".join([*dict.fromkeys(causes)][:NAMES_PER_LINE]) or "nobody holds it now"


def _outcome_of(error: BaseException) -> str:
    if isinstance(error, LockTimeout):
        return "busy" if error.timeout == 0 and error.reason == "held" else "timeout"
    return "error" if isinstance(error, Exception) and not isinstance(error, LockCancelled) else "cancelled"


def _fields(report: LockReport) -> dict[str, Any]:
    """A log record has its own ``name``."""
    return {"kind": report.kind, "space": report.space, "lock": report.name, "wait_s": report.wait_s}


def _log_report(report: LockReport) -> None:
    fields = _fields(report) | {"outcome": report.outcome, "reason": report.reason, "hold_s": report.hold_s}
    seconds = report.wait_s if report.hold_s is None else report.hold_s
    text = "%s %r: %s after %.3f s"
    LOCKS_LOG.debug(
        text, report.kind, report.name, report.outcome, seconds, extra={"event": "lock_ended", **fields}
    )


# -- journal ---------------------------------------------------------------------------------------------------
# Calls log handlers and ``on_report`` callbacks on behalf of a client.
#
# Both take mutexes, so they must run neither where a signal handler may strike nor in the channel's reader. Those
# threads only add to a queue. The worker is the event loop, or one thread for all blocking clients of the process.
# A client that logs nothing below WARNING and has no such callback has no worker.

MAX_QUEUED = 100_000  #: further entries are dropped, so that a handler that hangs cannot use up the memory

_log = logging.getLogger("dlm")


class Journal:
    """The queue of one connection. Any thread may add to it."""

    def __init__(self, driver: Callable[[], LockDriver], poll: Callable[[], float | None]) -> None:
        """The worker calls ``poll`` whenever it is woken, and again after the seconds that it returns."""
        self._driver, self._poll = driver, poll
        self._queue: deque[Callable[[], object]] = deque()
        self._dropped = 0
        self._writing = threading.RLock()  #: a callback may close its client
        self._wake: Callable[[], None] | None = None

    def add(self, entry: Callable[[], object]) -> bool:
        """Let the worker call ``entry``. Return ``False`` if the queue is full."""
        if has_room := len(self._queue) < MAX_QUEUED:
            self._queue.append(entry)
        else:
            self._dropped += 1
        UNWRITTEN.add(self)
        self.wake()
        return has_room

    def log(self, logger: logging.Logger, level: int, text: str, *args: object, **fields: object) -> None:
        """Queue a line. The ``fields`` become attributes of its record."""
        if is_enabled(logger, level):
            self.add(partial(logger.log, level, text, *args, extra=fields))

    def wake(self) -> None:
        """Let the worker run."""
        if self._wake is None and (driver := self._driver()).blocks:
            self._wake = partial(_threads.setdefault(driver.later, _SharedThread(driver)).wake, self._work)
        elif self._wake is None:
            self._wake = driver.worker("dlm-log", self._work)
        self._wake()

    async def flush(self) -> None:
        """The client closes. Wait for the queue, but not for long, because the caller may be a callback."""
        if self not in UNWRITTEN:
            return
        driver, written = self._driver(), Reply()
        if driver.blocks and threading.main_thread().is_alive():  # at exit, Python starts no thread
            self.add(partial(written.settle, None, None))
            await driver.wait(written.done, GRACE_S, written)
        else:
            self.write()

    def write(self) -> None:
        """Work off what is in the queue now. At exit, first let the worker finish, but do not wait for long."""
        is_alone = self._writing.acquire(timeout=GRACE_S)
        try:
            for _ in range(len(self._queue)):
                try:
                    entry = self._queue.popleft()
                except IndexError:  # another thread has taken the last one
                    break
                _call(entry)
            if self._dropped:
                dropped, self._dropped = self._dropped, 0
                text = "%d log lines and reports were dropped, because their handlers are too slow"
                _call(partial(_log.warning, text, dropped))
            UNWRITTEN.discard(self)  # only now, or neither ``flush`` nor the exit would wait for the last entry
            if self._queue:
                UNWRITTEN.add(self)
        finally:
            if is_alone:
                self._writing.release()

    def _work(self) -> float | None:
        self.write()
        return self._poll()


def _call(entry: Callable[[], object]) -> None:
    try:
        entry()
    except Exception:  # noqa: BLE001 - a handler of the program; the next entry must still run
        with contextlib.suppress(Exception):  # the same handler probably gets this line
            _log.exception("a log handler failed")


class _SharedThread:
    """One worker for the steps of many clients."""

    def __init__(self, driver: LockDriver) -> None:
        self._steps: dict[Callable[[], float | None], None] = {}
        self._wake = driver.worker("dlm-log", self._work)

    def wake(self, step: Callable[[], float | None]) -> None:
        self._steps[step] = None
        self._wake()

    def _work(self) -> float | None:
        rests = []
        for step in self._steps.copy():
            del self._steps[step]  # first, so that a ``wake`` during the step is not undone
            if (rest := step()) is not None:
                self._steps[step] = None
                rests.append(rest)
        return min(rests, default=None)


#: By ``Driver.later``, which stands for the janitor: a forked child has a new one, and so does a gevent patch.
_threads: dict[object, _SharedThread] = {}
