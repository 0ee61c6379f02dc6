"""The single steps of a replica: how calls and events reach its member. Nothing here waits."""

from __future__ import annotations

import inspect
import logging
from collections.abc import Callable
from functools import partial
from traceback import format_exception_only
from typing import Any, NamedTuple

from vsync.client.connection import Connection, Users
from vsync.client.inbox import Ended, Inbox
from vsync.client.membership import Membership, checked_message
from vsync.client.session_groups import FINISH_S, SessionGroups
from vsync.errors import (
    Diverged,
    ForkedProcess,
    MessageTooLarge,
    NotConnected,
    NotMember,
    OutdatedMember,
    RequestFailed,
    SnapshotError,
    VsyncError,
)
from vsync.ipc.channel import CLOSED_BY_PROGRAM
from vsync.ipc.reply import Reply, Signal, wait_until
from vsync.replicas.driver.environment import Event, Runtime
from vsync.replicas.driver.replica_reports import answer_surveys
from vsync.replicas.driver.succession import Succession
from vsync.replicas.importing import SnapshotPath, Source
from vsync.replicas.link import Machine, member_data
from vsync.replicas.member import Member
from vsync.replicas.own_calls import Call
from vsync.replicas.replay import OldBatches
from vsync.types.views import MAX_MESSAGE

MAX_WRITE = MAX_MESSAGE - 128  #: bytes; with the head of its batch it fits into a message
MAX_VERSION = 2**31 - 1
DIRECT_S = 0.1  #: how long a read waits before it takes the usual way, which knows of all interruptions
SLOW_S = 0.05  #: less time in the program's functions is never named as the cause of a timeout


class Options(NamedTuple):
    """What a program has said about its replica."""

    machine: Machine
    permissions: int | None
    reconnect: bool
    version: int
    source: Source | None
    data: bytes  #: with which it joins the group

    @classmethod
    def of(
        cls, name: str, machine: Machine, permissions: int | None, reconnect: bool, version: int, path: SnapshotPath
    ) -> Options:
        """Read the snapshot files, if there are any. Raises what ``Replica`` does."""
        source = None if path is None else Source(path, name, version)
        data = member_data(version, None if source is None else source.rank())
        return cls(machine, permissions, reconnect, version, source, data)


class Calls:
    """``Driver.run`` calls ``step``, ``reconnect`` and ``end``. The rest is for any thread or signal handler.

    ``connection`` is that of the program's client. The first ``step`` must wait for ``succession.may_step``.
    """

    group: Membership
    inbox: Inbox  #: where the next event arrives: the group, except while it reconnects

    def __init__(self, runtime: Runtime, group: Membership, connection: Connection, options: Options) -> None:
        self._now, self.connection, self._options = runtime.now, connection, options
        self._users: Users | None = connection.users()  # the program may drop the client of a running replica
        self.member = Member(
            group, options.machine, runtime.new_name, version=options.version, permissions=options.permissions,
            source=options.source,
        )  # fmt: skip
        self._use(group)
        self.error: Callable[[], Exception] | None = None  #: of all calls, when it has ended
        self.cause: BaseException | None = None  #: what has ended it
        self.diverged = ""  #: the message of ``Diverged``, if that has ended it
        self.stepped = Signal()
        self.interrupted = Signal()  #: like ``stepped``, but only while the member is not current
        self.before_step: Callable[[], object] | None = None  #: called once, where the program's functions run
        self._log = ReplicaLog(group.name, self.member, runtime.log)
        self._rejoin: Rejoin | None = None
        self._overdue = False  #: the log has said that the daemon stays away
        self._reported = ""  #: the last failure of a submitted write in the log
        self._leaving = self._has_detached = self._reads_directly = False
        self._left: tuple[Membership, Reply] | None = None
        self._leave_by: float | None = None  #: when it ends even if the node has not answered its leave
        self._busy: tuple[float, float | None] = (0.0, None)  #: seconds of finished steps; start of the current one
        self.succession = Succession(
            runtime.open_replicas,
            group.name,
            connection.target,
            options.machine,
            was_disconnected=self._was_disconnected,
            wake=partial(runtime.call_soon, self._wake),
        )
        self.succession.begin()
        if self.succession.predecessors:
            self._log.supersedes()

    @property
    def handed_over(self) -> bool | None:
        """As ``Replica.handed_over``."""
        return not self.member.outbox.has_unconfirmed_writes if self._leaving or self.error else None

    @property
    def current(self) -> bool:
        """As ``Replica.current``. It notices a lost connection even while ``apply`` blocks."""
        is_cut_off = self.error or self.group._send_buffer.failure
        return self.member.current and not is_cut_off and not self.succession.superseded

    @property
    def is_closed(self) -> bool:
        """True if it has ended because the program closed it, and not because of an error."""
        return self._leaving and isinstance(self.cause, Ended | NotConnected)

    @property
    def has_ended_on_purpose(self) -> bool:
        """True if the program has closed it or its client."""
        return self.is_closed or (isinstance(self.cause, NotConnected) and str(self.cause) == CLOSED_BY_PROGRAM)

    # -- calls

    def start(
        self,
        data: bytes | None,
        done: Callable[[Any, Exception | None], None],
        version: int = 0,
        has_timeout: bool = False,
        is_submitted: bool = False,
        shrinks: bool = False,
        generation: str = "",
        is_optional: bool = False,
    ) -> Call:
        """Begin a write, or without ``data`` a look at the state. ``is_submitted``: its caller does not wait."""
        if version != 0:
            check_version(version, self._options.version)
        succession = self.succession
        answer = partial(self._answer, done, succession.raised_not_connected)
        call = Call(
            data is not None, data or b"", answer, version, has_timeout, bool(shrinks), generation, is_optional
        )
        if succession.superseded and self.error is None:
            done(None, self._superseded_error())
            return call
        if self.error is None:
            self.member.outbox.add(call, is_submitted)
        if self.error is not None:  # either this sees the end, or the end sees the call
            self.member.outbox.fail([call], self.error)
        self.inbox._wake()
        return call

    def _answer(
        self, done: Callable[[Any, Exception | None], None], is_retry: bool, result: Any, error: Exception | None
    ) -> None:
        if type(error) is NotConnected:  # the member does not know which library the program uses
            error = self.connection.own_error(error)
        self.succession.answer(done, is_retry, result, error)

    def sync_directly(self, timeout: float | None) -> bool:
        """For a thread that may block: try a read without waking the replica's thread, which halves its cost.

        Only one caller does so at a time, and the others share a request. ``False`` means that nothing is known.
        """
        member, reply = self.member, Reply()
        turn, seconds = member.link.turn, DIRECT_S if timeout is None else min(timeout, DIRECT_S)
        if self._reads_directly or not seconds or not self.current or member.outbox.has_submitted_writes:
            return False
        if self.succession.raised_not_connected:  # only the usual way notes that the replica is still in use
            return False
        if self.before_step is not None:  # a read returns only after ``on_change`` has been told
            return False
        try:
            self._reads_directly = True
            self.group._ask_states_and_wait("sync", reply, seconds)
        finally:
            self._reads_directly = False
        if reply.result is None:
            return False
        index, applier = reply.result["index"], member.applier
        wait_until(lambda: index <= applier.index, seconds, self.stepped)
        if not applier.has_settled(index) or member.link.turn != turn or self.error is not None:
            return False
        return (entries := member.link.machine.entries) is None or entries.staged is None

    def busy_s(self) -> float:
        """Return the seconds that the member has worked so far, which includes the program's functions."""
        finished, since = self._busy
        return finished if since is None else finished + self._now() - since

    def timed_out(self, seconds: float, busy_before: float, may_count: bool) -> Exception:
        """Return the error of a call that has had no answer in time. ``busy_before``: ``busy_s`` at its start."""
        if (rejoin := self._rejoin) is not None:
            self.succession.raised_not_connected = True
            return rejoin.error()
        if self.busy_s() - busy_before > max(seconds / 2, SLOW_S):
            why = "this program's apply, on_change, save or load is slow"
        else:
            why = self.member.waits_for()
        fate = ". A write may still be applied" if may_count else ""
        return TimeoutError(f"{self.group.name!r} has not answered within {round(seconds, 2):g} s: {why}{fate}")

    @staticmethod
    def checked(data: bytes) -> bytes:
        """Return a write as ``bytes``. Raises ``TypeError``, ``MessageTooLarge``."""
        data = checked_message(data, "safe")
        if len(data) > MAX_WRITE:
            raise MessageTooLarge(f"write of {len(data)} bytes; the limit is {MAX_WRITE}")
        return data

    # -- driving the member

    def step(self, event: Event | None) -> None:
        """Handle an event, if one has come, and let the member act. Raises what ends the member."""
        if event is None:
            if (refusal := self._refusal()) is not None:
                raise refusal
            if self._leave_by is not None and self._now() >= self._leave_by:
                raise Ended
        succession = self.succession
        succession.in_step = True
        if succession.superseded:
            raise self._superseded_error()
        now, finished = self._now(), self._busy[0]
        self._busy = finished, now
        if (chore := self.before_step) is not None:
            chore()
            self.before_step = None
        if succession.must_resume:
            succession.resume_callback()
        if event is not None:
            self.member.handle(event, now)
        if self._rejoin is not None:
            self._try_to_rejoin(self._rejoin, now)
        try:
            self.member.act(now)
        except NotConnected:
            if not self.group._has_lost_session():  # otherwise the stream raises it, after its remaining events
                raise
        self._busy = finished + self._now() - now, None
        succession.in_step = False
        self._log.update(now)
        if self.stepped.listeners:
            self.stepped.notify()
        if not self.member.current:
            self.interrupted.notify()

    def patience(self) -> float | None:
        """Return the seconds until ``step`` is due without an event."""
        if self._rejoin is not None:
            return POLL_S
        if self._refusal() is not None:
            return 0
        due = self.member.link.due
        for other in (self._log.due, self._leave_by):
            if other is not None:
                due = other if due is None else min(due, other)
        return None if due is None else max(due - self._now(), 0)

    def _refusal(self) -> Exception | None:
        """Return the error with which the node has refused a message, although the session is still open."""
        failure = self.group._send_buffer.failure
        if failure is None or isinstance(failure, NotMember) or self.group._has_lost_session():
            return None
        return failure

    def reconnect(self, cause: NotConnected) -> None:
        """The session has closed, and all its events were handled. Raises ``cause`` if that ends the member."""
        if _is_caused_by_program(cause) or self._leaving or not self._may_reconnect():
            raise cause
        self._has_detached = True
        self.member.detach()
        self._rejoin, self._overdue = Rejoin(self.connection, self.group, self._options.data, self._now()), False
        self.inbox = self._rejoin.inbox
        self._log.not_current(f"{cause}; reconnecting")

    def _try_to_rejoin(self, rejoin: Rejoin, now: float) -> None:
        if (group := rejoin.poll()) is not None:
            self._use(group)
            self.member.attach(group)
            self._rejoin = None
            rejoin.close()
        elif rejoin.is_overdue(now):
            if not self._overdue:
                self._overdue = True
                self._log.still_disconnected(rejoin.cause())
            outbox = self.member.outbox
            outbox.fail([call for call in outbox.calls() if not call.has_timeout], rejoin.error)
        if self._leaving:  # read last: the program may have left the former membership just now
            raise Ended

    def _use(self, group: Membership) -> None:
        group._confirms = True
        answer_surveys(group, self.member)
        group._send_buffer.changed.listeners.add(lambda: group._wake() if group._send_buffer.failure else None)
        self.group = group
        self.inbox = group

    def _wake(self) -> None:
        self.inbox._wake()

    def _may_reconnect(self) -> bool:
        return self._options.reconnect and not self.connection.has_stopped()

    def _was_disconnected(self) -> bool:
        return self._may_reconnect() and (self.group._has_lost_session() or self._has_detached)

    def _superseded_error(self) -> NotConnected:
        return self.connection.not_connected(
            f"this program has opened another replica of {self.group.name!r} in place of this one"
        )

    # -- ending

    def begin_leaving(self) -> None:
        """Stop reconnecting. The caller then calls ``leave``."""
        self._leaving = True
        self._leave_by = self._leave_by or self._now() + FINISH_S
        self.inbox._wake()

    def leave(self) -> Reply:
        """Leave the group once all messages are sent. Errors do not matter: each write has its own answer."""
        group, left = self.group, self._left
        if left is None or left[0] is not group:  # the refusal of a second request would cut off the last events
            left = self._left = group, group._start_leaving()
        return left[1]

    def end(self, cause: BaseException) -> None:
        """No call can succeed any more. The caller then calls ``leave``."""
        self.cause = cause
        name, is_closed = self.group.name, self.is_closed

        def error() -> Exception:
            if is_closed:
                return NotMember(f"the replica of {name!r} is closed")
            # A function of the program may have raised a subclass, such as that of ``dlm``, about another session.
            if type(cause).__module__ == VsyncError.__module__ and isinstance(
                cause, NotConnected | NotMember | Diverged | OutdatedMember | SnapshotError | RequestFailed
            ):
                return (
                    self.connection.own_error(cause)
                    if isinstance(cause, NotConnected)
                    else type(cause)(*cause.args)
                )
            why = "; ".join([f"{type(cause).__name__}: {cause}", *getattr(cause, "__notes__", ())])
            failure = VsyncError(f"the replica of {name!r} has stopped: {why}")
            failure.__cause__ = cause
            return failure

        if isinstance(cause, Diverged):
            self.diverged = str(cause)
        if is_closed:
            self._log.closed(self.member.outbox.has_unconfirmed_writes)
        else:
            self._log.ended(logging.INFO if self._is_intended(cause) else logging.ERROR, cause)
            if self.member.outbox.has_submitted_writes:
                self.report_unconfirmed(f"it has stopped before its close(): {cause}")
        self.error = self.error or error
        self.member.current, self.member.upload, self.member.is_uploading = False, None, False
        self.member.applier.old = OldBatches()  # megabytes, which would otherwise wait for the garbage collector
        self.succession.end()
        self.member.outbox.fail(self.member.outbox.calls(), self.error)
        self.stepped.notify()
        self.interrupted.notify()
        if self._rejoin is not None:
            self._rejoin.close()
        self._users = None

    def report_unconfirmed(self, why: str) -> None:
        """Log the submitted writes that are still open, because nobody may ever look at their futures."""
        self._log.failure(
            f"has {len(self.member.outbox.submitted())} submitted writes that may be lost, because {why}"
        )

    def report_failure(self, error: str) -> None:
        """Log the failure of a submitted write. Thousands may fail for one reason, so a repetition is omitted."""
        if error != self._reported:
            self._reported = error
            self._log.failure(f"has a submitted write that has failed: {error}")

    def _is_intended(self, cause: BaseException) -> bool:
        """True if the program has replaced it, has closed its client, has stopped its node, or has forked."""
        if self.succession.superseded:
            return True
        return isinstance(cause, NotConnected) and (_is_caused_by_program(cause) or self.connection.was_stopped())

    def on_fork(self) -> None:
        """This is a forked child, in which nothing drives the member."""
        self.succession.end()
        self.error = partial(
            self.connection.forked_process,
            f"the replica of {self.group.name!r} belongs to the parent process; create a new one",
        )


def failure_text(error: Exception) -> str:
    """Return the class and the message of an exception, even if the program's ``__str__`` fails."""
    return "".join(format_exception_only(error)).strip()


def _is_caused_by_program(error: NotConnected) -> bool:
    return isinstance(error, ForkedProcess) or str(error) == CLOSED_BY_PROGRAM


def check_version(version: int, highest: int = MAX_VERSION) -> None:
    """Raise ``TypeError`` or ``ValueError`` for what cannot be the version of a program or of a write."""
    if not isinstance(version, int) or isinstance(version, bool):
        raise TypeError(f"version must be an integer, not {version!r}")
    if not 0 <= version <= highest:
        raise ValueError(f"version must be from 0 to {highest} for this replica, not {version}")


def plain(**functions: object) -> None:
    """Raise ``TypeError`` for a coroutine function, which nobody would await."""
    for name, function in functions.items():
        if inspect.iscoroutinefunction(function):
            raise TypeError(f"{name} must be a plain function, not async; start a task from it for async work")


# -- log -------------------------------------------------------------------------------------------------------
# What a replica tells the logger ``vsync``: when its copy is not current, and when it ends.

QUIET_S = 2.0  #: a copy that is current again within this time, as after a view change, is not worth a line


class ReplicaLog:
    """Logs each interruption once."""

    def __init__(self, name: str, member: Member, log: Callable[[int, str], None]) -> None:
        self.due: float | None = None  #: when an interruption that still lasts is logged
        self._name, self._member, self._log = name, member, log
        self._was_current = self._warned = False

    def update(self, now: float) -> None:
        """Log what has changed at the member."""
        member = self._member
        if member.link.notices:
            self._log_notices()
        if member.current:
            if self._warned:
                self._write(logging.INFO, "is current again")
            self._was_current, self._warned, self.due = True, False, None
        elif self._was_current and not self._warned:
            self.due = self.due or now + QUIET_S
            if now >= self.due:
                self.not_current(member.waits_for())

    def not_current(self, why: str) -> None:
        """Log an interruption without delay."""
        if not self._warned:
            self._warned, self.due = True, None
            self._write(logging.WARNING, f"is not current: {why}")

    def still_disconnected(self, why: str) -> None:
        """Log that the daemon stays away."""
        self._write(logging.WARNING, f"is still trying to reconnect: {why}")

    def closed(self, has_unconfirmed_writes: bool) -> None:
        """Log that the program has closed the replica."""
        if has_unconfirmed_writes:
            self._write(logging.WARNING, "is closed, but some of its writes were not confirmed")
        else:
            self._write(logging.INFO, "is closed")

    def failure(self, text: str) -> None:
        """Log an error."""
        self._write(logging.ERROR, text)

    def supersedes(self) -> None:
        """Log that it takes the place of an earlier replica."""
        self._write(
            logging.WARNING, "supersedes an earlier replica that had lost its connection and was not closed"
        )

    def ended(self, level: int, cause: BaseException) -> None:
        """Log any other end."""
        self._log_notices()
        self._write(level, f"has stopped: {type(cause).__name__}: {cause}")

    def _log_notices(self) -> None:
        while self._member.link.notices:
            self._log(*self._member.link.notices.popleft())

    def _write(self, level: int, text: str) -> None:
        self._log(level, f"the replica of {self._name!r} {text}")


# -- rejoin ----------------------------------------------------------------------------------------------------
# Joins a replica's group again after its session has ended. Nothing here waits.

POLL_S = 0.5  #: between attempts to join at a node that has no room
PATIENCE_S = 10.0  #: how long after the session's end calls without a timeout still wait for a new one
_LASTING_REFUSALS = ("denied", "exists", "invalid")


class Rejoin:
    """The time from the end of the ``former`` membership to the next one. Call ``poll``, and finally ``close``."""

    def __init__(self, connection: Connection, former: Membership, data: bytes, now: float) -> None:
        self.inbox = Inbox(former.name)  #: has no events, but is woken when ``poll`` has something to do
        self._connection, self._former, self._data = connection, former, data
        self._due = now + PATIENCE_S
        self._refusal = ""
        self._attempt: tuple[SessionGroups, Membership, Reply] | None = None
        connection.changed.listeners.add(self.inbox._wake)

    def poll(self) -> Membership | None:
        """Return the new membership, if there is one. Raises if there will never be one."""
        if self._connection.closed:
            raise NotConnected(CLOSED_BY_PROGRAM)
        if self._connection.has_stopped():
            raise NotConnected(f"the node has stopped: {self.cause()}")
        if self._attempt is None:
            self._request()
            return None
        session, group, reply = self._attempt
        if not reply.settled:
            return None
        self._attempt = None
        if reply.error is None:
            return group
        session.forget(group)
        if isinstance(reply.error, RequestFailed) and reply.error.code in _LASTING_REFUSALS:
            raise reply.error
        self._refusal = str(reply.error)
        return None

    def is_overdue(self, now: float) -> bool:
        """True if the daemon has been away for longer than a restart takes."""
        self._due = max(self._due, now + self._connection.restart_wait_s())
        return now >= self._due

    def cause(self) -> str:
        """Return why there is no membership, for people."""
        if self._attempt is not None:
            return "its node has not yet let it join again"
        return self._connection.failure or self._refusal or str(self._former._send_buffer.failure)

    def error(self) -> NotConnected:
        """Return the error of a call that cannot wait any longer."""
        return self._connection.not_connected(
            f"the replica of {self._former.name!r} is still trying to reconnect: {self.cause()}"
        )

    def close(self) -> None:
        """Stop trying."""
        self._connection.stop_awaiting(self.inbox._wake)
        if self._attempt is not None:
            session, group, reply = self._attempt
            session.undo_join(group, reply)

    def _request(self) -> None:
        if (session := self._connection.redial()) is None:
            return
        group, reply = session.new_group(type(self._former), self._former.name), Reply()
        try:
            verb, args = session.join(group, self._data, None)
        except NotConnected:
            return
        self._attempt = session, group, reply
        reply.then(self.inbox._wake)
        session.channel.request("group", verb, args, reply.settle)
