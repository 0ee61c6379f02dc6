"""One session with a node, as locks and requests see it: its channel, its lease, and the waits for replies.

A session never comes back after its end. Locks are numbered for all sessions of a connection, so a late release
cannot hit a lock of the next one, and a kept lock moves with its number. No state here has a mutex
(``vsync.ipc.reply`` says why). ``dlm.client.session.session`` adds what happens when the node pushes news.
"""

from __future__ import annotations

import contextlib
import copy
import itertools
import math
import sys
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Protocol, Self, cast

from dlm.client.session import refusals
from dlm.client.session.core.lock_cache import CachedLocks
from dlm.client.session.core.states import DAEMON_GONE, EVICTED, FORKED, NEW, RESUMABLE_REASONS, SUSPENDED, Life
from dlm.client.session.flows import Claims, LockDriver
from dlm.client.session.loss_log import LossLog
from dlm.client.session.transaction import checked_xid, current_xid
from dlm.errors import DLMError, ForkedProcess, InvalidRequest, LockTimeout, NoQuorum, NotConnected
from dlm.protocol.arguments import VALUE_LIMIT
from vsync import errors as vsync_errors
from vsync.errors import RequestFailed
from vsync.flows.deadline import GRACE_S, TRY_PATIENCE_S, Deadline, Timeout
from vsync.flows.dialer import SILENT, STOPPING
from vsync.flows.flow import CANCEL_SCOPE
from vsync.helpers.shared_words import SharedMemory
from vsync.ipc.channel import Channel
from vsync.ipc.framing import encode
from vsync.ipc.reply import Reply, Signal
from vsync.ipc.socket_channel import SocketChannel, clocks_of

if TYPE_CHECKING:
    from dlm.client.session.core.kept import KeptLocks
    from dlm.client.session.core.lock_record import Record, Unlock

SERVICE = "dlm"
FORMER_DAEMON = "0.7."  #: how the version of the last release begins
MARGIN_S = 0.05  #: the node counts a timeout; the client begins to doubt so long after it
_HEARD_US = 1_500_000  #: less than a try waits for its node, and more than the pause between two renewals
_CLIENT_FAULTS = frozenset({"slow", "protocol"})  #: codes with which a running daemon closes a local session


class Changes(Signal):
    """Wakes only those whom a change may concern, because thousands of locks may each have a waiter or a callback.

    Its own listeners hear of every change in a connection, so there should be few of them. Whoever watches a lock
    or a group listens to the signal of that, and to ``of_all``.
    """

    def __init__(self) -> None:
        super().__init__()
        self.of_all = Signal()  #: any lock may have changed

    def notify(self) -> None:
        """Wake everybody."""
        self.notify_only(self.of_all)

    def notify_only(self, signal: Signal | None = None) -> None:
        """Report a change that concerns at most the lock or group that has this signal."""
        if signal is not None:
            signal.notify()
        super().notify()


class BaseSession:
    """The records of one channel, and what they share."""

    # With 30 or more attributes in a dictionary, CPython reads each of them more slowly.
    __slots__ = (
        "__dict__", "__weakref__", "_closed", "_exchange", "cache", "caller", "changed", "channel", "clock_us",
        "driver", "is_remote", "keeper", "lease", "marks", "registered", "root", "space", "window",
    )  # fmt: skip

    root: Self  #: the session of which this is a view; see ``within``

    def __init__(
        self, channel: Channel, driver: LockDriver, clock_us: Callable[[], int], client_key: object,
        changed: Changes, keeper: KeptLocks, losses: LossLog,
    ) -> None:  # fmt: skip
        self.channel, self.driver, self.keeper, self.losses = channel, driver, keeper, losses
        self.is_remote = channel.remote  #: for each release; a default of the channel's class is slower to read
        self.caller = driver.callers()
        self.clock_us, self.overdue_us = clocks_of(channel, clock_us)
        self.lease = channel.lease_deadline  #: returns the generation, and the deadline in µs of boot time
        self._exchange = channel.exchange if isinstance(channel, SocketChannel) else None
        self._client_key = client_key
        self.space = "default"
        self.value_limit = VALUE_LIMIT  #: the length limit of value blocks there, in bytes
        self.root = cast(Any, self)
        self.changed = changed  #: a lock has ended, or the lease may have changed
        self.keep_us: int = 0  #: the keep time of the cluster; read it in ``root``, as the next four
        self.has_only_tickets = False  #: its node is embedded, so no lock gets a keep time
        self.gives_tickets = False  #: default local locks can have a ticket without a keep time
        self.phase = ""  #: ``draining`` or ``stopping`` if the node says so
        self.generation = self.lease()[0]  #: ``on_lost`` has had its turn for locks of earlier generations
        self.farewell = ""  #: why the channel has ended, in the daemon's words if it had any
        self.seed = b""  #: if there is one, the node keeps locks by itself (M12)
        self.registered: dict[int, Record] = {}  #: the locks that have not been released, by number
        self.indexes: list[dict[object, list[Record]]] = []  #: see ``Session.records_of``; read it in ``root``
        self.cache = CachedLocks(channel.shared or SharedMemory())  #: locks that stay after their release
        self.marks = self.cache.page.words  #: the node marks broken locks there (``dlm.protocol.idle_page``)
        self.window = Window(channel, driver, self.clock_us, SERVICE)
        self._probes: dict[str, Reply] = {}  #: the latest one of each lockspace
        self._closed: str | None = None
        #: It knows neither identities, labels, reads nor watches.
        self.has_former_daemon = str(channel.welcome.get("version")).startswith(FORMER_DAEMON)

    def within(self, space: str, value_limit: int = VALUE_LIMIT) -> Self:
        """Return a view of this session for the names of another lockspace."""
        view = copy.copy(self)
        view.space, view.value_limit = space, value_limit
        return view

    async def open_space(
        self, name: str, create: bool, no_quorum: str, deadline: Deadline | None = None, waits: bool = True
    ) -> Self:
        """Open a lockspace and return the view for it. ``default`` is always open.

        A new lockspace needs the disks. A caller without a timeout waits for them forever only if it ``waits``.
        """
        if name == "default":
            return self.root
        reply = self.request("space_create" if create else "space_open", {"space": name, "no_quorum": no_quorum})
        if deadline is None or (deadline.timeout is None and not waits):
            row = await self.answer(reply, for_disks=Deadline(TRY_PATIENCE_S))
        else:
            try:
                row = await self.outcome(reply, name.encode(), deadline)
            except LockTimeout as late:
                await self.blame_disks(late)
                raise
        return self.within(name, int(row.get("value_limit", VALUE_LIMIT)))

    @property
    def closed(self) -> str | None:
        """The reason if the session has ended, else ``None``."""
        return self.root._closed

    @property
    def foreign(self) -> bool:
        """True in a child of the process that opened the session."""
        return self.root._closed == FORKED

    def check_process(self) -> None:
        """Raise ``ForkedProcess`` in a child of the process that opened the session."""
        if self.root._closed == FORKED:
            raise ForkedProcess("this lock belongs to the parent process; take it again in the child")

    def check_open(self) -> None:
        """Raise ``NotConnected`` if the session has ended."""
        if self.closed:
            raise self.gone()

    def gone(self) -> NotConnected:
        """Return the exception for the end of the session."""
        return NotConnected(self.root.farewell or f"the session is closed: {self.closed}")

    def cause(self, reason: str, was_kept: bool = False) -> str:
        """Explain a loss. The reasons ``daemon_gone`` and ``lease`` also occur while the daemon is healthy."""
        channel, text = self.channel, refusals.LOST_TEXT.get(reason, reason)
        if reason == SUSPENDED and channel.remote:
            return f"the lease has expired: {refusals.STALLED}" if channel.has_stalled() else refusals.REMOTE_LEASE
        has_ended = reason == DAEMON_GONE
        daemon_stops = self.root.phase == STOPPING and channel.end_code in ("", "stopped")
        if has_ended and channel.remote and channel.has_stalled():
            text = f"{refusals.STALLED}, and its session was closed in the meantime"
        elif daemon_stops and (has_ended or reason == EVICTED):  # either may be noticed before the push ``leaving``
            text = refusals.LOST_TEXT["leaving"]
        elif has_ended and channel.end_code == "silent":
            text = "the node heard nothing from this program, which stalled or was cut off"
        elif has_ended and (channel.remote or channel.end_code in _CLIENT_FAULTS):
            text = self.root.farewell or "the connection was closed"
        could_have_moved = was_kept and reason in RESUMABLE_REASONS
        return f"{text}; the kept lock could not be resumed" if could_have_moved else text

    def lease_rest_s(self, at_most: float | None = None) -> float:
        """Return the seconds until the lease runs out, at least a millisecond."""
        rest = (self.lease()[1] - self.clock_us()) / 1e6
        return max(rest if at_most is None else min(rest, at_most), 0.001)

    def is_waking(self) -> bool:
        """True if a remote session has rested until its latest reply, and has not renewed its lease since."""
        pace = self.channel.pace
        return pace is not None and pace.is_waking() and not self.closed

    async def wait_until_awake(self, deadline: Deadline) -> None:
        """Wait for that renewal, so that a waiter's new lock does not begin with an almost expired lease."""
        if self.is_waking():
            rest = deadline.patient().within(self.lease_rest_s())
            await self.driver.wait(lambda: not self.is_waking(), rest, self.channel.renewed, self.changed)

    # -- requests

    def request(self, verb: str, args: Mapping[str, Any], reply: Reply | None = None, wait_s: float = 0) -> Reply:
        """Send a request and return its reply, which comes later.

        A caller whose next step is ``outcome`` passes ``reply_wait_s``. A thread may then already wait in this
        call, where it gets the reply sooner, unless a ``Cancellation`` must be able to wake it.
        """
        reply = reply or Reply()
        try:
            if wait_s and self._exchange is not None and CANCEL_SCOPE.get() is None:
                self._exchange(SERVICE, verb, args, reply, wait_s)
            else:
                self.channel.request(SERVICE, verb, args, reply.settle)
        except vsync_errors.NotConnected as error:
            reply.settle(None, error)
        return reply

    def request_locks(
        self, verb: str, args: dict[str, Any], records: Sequence[Record], deadline: Deadline, waits: bool
    ) -> Reply:
        """Send a request for new locks, now or in its turn. ``waits``: the caller's next step is ``outcome``."""
        if not self.window.has_room(len(records)):
            return self.window.add(Unsent(verb, args, records, deadline))
        self.window.room -= len(records)
        return self.request(verb, args, None, reply_wait_s(deadline) if waits else 0)

    async def wait_for_turn(self, name: bytes, deadline: Deadline, for_disks: Deadline | None = None) -> None:
        """Wait in the window before a request that must not be sent twice. The caller then sends it itself.

        A query passes ``for_disks``, and fails as in ``answer``.
        """
        if self.window.has_room():
            self.window.room -= 1
            return
        self.check_open()
        turn = Turn(self.space, deadline)
        try:
            self.window.add(turn)
            if for_disks is not None:
                await self.answer(turn, name, for_disks, is_query=True)
            elif not await self.driver.wait(turn.done, turn.limit.rest(), turn):
                raise self._unread(name, deadline, refusals.UNREAD)
        finally:
            self.window.withdraw(turn.key)

    def request_all(self, verb: str, requests: Sequence[tuple[Mapping[str, Any], Reply]]) -> None:
        """Send several requests together."""
        self.channel.request_all(SERVICE, verb, [(args, reply.settle) for args, reply in requests])

    def post(self, verb: str, args: Mapping[str, Any]) -> None:
        """Send a request without a reply. A closed channel is not an error, as its end released everything."""
        try:
            self.channel.post(SERVICE, verb, args)
        except vsync_errors.NotConnected:
            pass

    def send_unlock(self, verb: str, args: Mapping[str, Any]) -> Sequence[Unlock]:
        """Send the unlock of one lock or of several, and return what to wait for."""
        writes = [row for row in args.get("locks", (args,)) if "valblk" in row or "ivvalblk" in row]
        return [(self.request(verb, args), bool(writes))]

    async def call(
        self, verb: str, args: Mapping[str, Any], name: bytes = b"", for_disks: Deadline | None = None
    ) -> Any:
        """Send a request and return its result; see ``answer``."""
        self.check_process()
        try:
            reply = self.request(verb, args)
        except OverflowError:
            raise InvalidRequest(f"numeric arguments of {verb} must be at least 0, and below 2**63") from None
        return await self.answer(reply, name, for_disks)

    async def answer(
        self, reply: Reply, name: bytes = b"", for_disks: Deadline | None = None, is_query: bool = False
    ) -> Any:
        """Wait for a reply as long as the daemon runs. Return its result, or raise the exception for a refusal.

        A reply that needs the disks raises ``NotStored`` if they delay it beyond ``for_disks``. With ``is_query``,
        a node that loses its quorum meanwhile raises ``NoQuorum``.
        """
        while not await self.driver.wait(reply.done, GRACE_S, reply):
            probe = self.probe()
            if not await self.driver.wait(probe.done, TRY_PATIENCE_S - GRACE_S, probe) and not reply.settled:
                raise NotConnected(SILENT)
            if for_disks is None or reply.settled:
                continue
            if is_query and (text := refusals.reason_for(probe, "quorum")):
                raise NoQuorum(text)
            if for_disks.over and (text := refusals.reason_for(probe, "disks")):
                raise refusals.not_stored(name, text)
        return refusals.result(reply, name, blocks=self.driver.blocks)

    async def outcome(self, reply: Reply, name: bytes, deadline: Deadline) -> Any:
        """As ``answer``, for a request whose timeout the node counts. Raises ``LockTimeout`` if it does not."""
        wait, trying = self.driver.wait, deadline.timeout == 0
        if not await wait(reply.done, 0 if reply.is_overdue else _usual_s(deadline), reply):
            if isinstance(reply, Unsent) and not await wait(reply.has_left, reply.limit.rest(), reply, reply.sent):
                reply.give_up()
                raise self._unread(name, deadline, refusals.UNREAD)
            probe = self.probe(is_shared=not trying)  # a try must know that its own request has been read
            if not await wait(reply.done, GRACE_S, reply) and not probe.settled:
                raise self._unread(name, deadline, SILENT)
            if not await wait(reply.done, TRY_PATIENCE_S - 2 * GRACE_S if trying else 0, reply):
                raise refusals.explained(refusals.too_late(name, deadline.timeout), probe)
        return refusals.result(reply, name, deadline.timeout, self.driver.blocks)

    def _unread(self, name: bytes, deadline: Deadline, why: str) -> DLMError:
        """Return the exception for a request that the node has not read in time."""
        error, pace = refusals.no_daemon(name, deadline.timeout, why), self.channel.pace if self.is_remote else None
        error._is_busy = pace is not None and self.clock_us() - pace.heard < _HEARD_US
        return error

    def probe(self, is_shared: bool = True) -> Reply:
        """Ask why the node defers replies. A daemon that runs answers that immediately.

        Callers share a question until it is answered, because an overloaded node makes thousands of them ask.
        """
        probe = self._probes.get(self.space)
        if probe is None or probe.settled or not is_shared:
            probe = self._probes[self.space] = self.request("waiting", {"space": self.space})
        return probe

    async def disk_trouble(self) -> str:
        """Return the node's words about the disks that it waits for; empty if it waits for none, or is silent."""
        probe = self.root.probe()
        await self.driver.wait(probe.done, GRACE_S, probe)
        return refusals.reason_for(probe, "disks")

    async def blame_disks(self, late: LockTimeout) -> None:
        """A request that needs the disks has timed out. Raise an exception that names them, if they are why."""
        is_unexplained = late.reason == "held" and not (late.holders or late._was_taken)
        if is_unexplained and (trouble := await self.disk_trouble()):
            raise refusals.disks_too_late(late.name, late.timeout, trouble) from None

    async def wait(
        self, ready: Callable[[], object], timeout: Timeout, poll: Callable[[], float], locks: Sequence[Record] = ()
    ) -> bool:
        """Wait until ``ready()``. It is checked after each change, and after ``poll()`` seconds: for the lease.

        If it depends only on some ``locks``, changes of the others are ignored.
        """
        signals = [self.changed.of_all, *[record.observe() for record in locks]] if locks else [self.changed]
        deadline = Deadline(0 if isinstance(timeout, int | float) and timeout < 0 else timeout)
        while not await self.driver.wait(ready, deadline.within(poll()), *signals):
            if deadline.over:
                return False
        return True

    def identity(
        self, xid: int | None, claims: Claims | None = None, records: Iterable[Record] = ()
    ) -> tuple[int, int]:
        """Return the transaction ``xid``, by default that which the caller is in, and the number of its owner.

        With ``claims``, the caller is about to take these locks.
        """
        owner = self.driver.owner()
        if owner.tracks_locks and claims is not None:
            for record in records:
                owner.track(claims, record)
        return current_xid(self._client_key) if xid is None else checked_xid(xid), owner.number


def _usual_s(deadline: Deadline) -> float | None:
    return None if deadline.timeout is None else reply_wait_s(deadline)


def reply_wait_s(deadline: Deadline) -> float:
    """Return for how many seconds from now it is normal that the node has not replied."""
    if deadline.timeout == 0:
        return GRACE_S
    rest = deadline.rest()
    return math.inf if rest is None else rest + MARGIN_S


# -- request window --------------------------------------------------------------------------------------------
# Lets new lock requests wait in their own process while the node has not read the earlier ones.
#
# In the connection they would delay the releases and renewals behind them, and would cost the node work after their
# callers have given up. So a session sends only a *window* of them, and then asks the node for the size of the next
# one. The node answers when it has read all that came before. A request that waits for a holder has been read, so
# it does not count, however long its reply takes. A multi-lock counts for all its names. The uses of counters
# share the window (``Turn``).
#
# Only ``_step`` sends what waits here, in FIFO order. It runs in the janitor or the event loop. The program's
# threads add and remove entries in single steps, and ``room`` may be off by a few, so nothing needs a mutex.
#
# In an event loop, a signal handler may raise an exception at any point of a step. The next step then sends the
# whole batch again, because nobody knows how far it got. The node refuses a number that it already has.

FIRST_SIZE = 16  #: until the node has named one
#: A request needs about so many of the node's answers to be granted. One that has less time left is passed over.
#: It includes a margin, because the quicker of two answers counts, and a CPU quota makes their delays uneven.
ANSWERS_PER_GRANT = 4


class Requester(Protocol):
    """What the window needs of a ``Record``."""

    serial: int
    life: Life

    def withdraw_if_given_up(self) -> None:
        """The window has just sent the request, perhaps behind the unlock that was meant to withdraw it."""

    def withdraw_again(self) -> None:
        """The request has failed, but the node may have accepted its repetition."""


class Unsent(Reply):
    """A request that had to wait, and its reply."""

    is_sent = False  #: or it is about to be
    is_passed_over = False  #: it will never be sent, and its caller waits until its time is over
    is_repeated = False  #: the node may get it twice

    def __init__(self, verb: str, args: dict[str, Any], records: Sequence[Requester], deadline: Deadline) -> None:
        super().__init__()
        self.verb, self.args, self.records, self.sent = verb, args, records, Signal()
        self.key = records[0].serial if records else -id(self)  #: the number of a lock is never negative
        self.weight = len(records) or 1
        #: A short timeout limits the wait for a holder, not that for a turn. A try waits for as long as
        #: ``BaseSession.outcome`` lets a sent one remain unread.
        self.limit = Deadline(2 * GRACE_S) if deadline.timeout == 0 else deadline.patient()

    def has_less_time_than(self, seconds: float) -> bool:
        """True if its caller gives up sooner. The first half of its time always counts as enough."""
        return self.limit.timeout is not None and self.limit.within(seconds) < min(seconds, self.limit.timeout / 2)

    def has_left(self) -> bool:
        """True if it no longer waits in the window, and was not passed over."""
        return self.is_sent or self.settled

    def give_up(self) -> None:
        """Its time is over. Make sure that no unlock follows a request that the node will never get."""
        for record in self.records if self.is_passed_over else ():
            record.life = NEW

    def take_reply(self, result: Any, error: Exception | None) -> None:
        """The first reply counts, unless it only says that the node has the request already."""
        if self.settled:
            self.notify()  # an exception may have interrupted that
        elif not (self.is_repeated and getattr(error, "code", "") == "exists"):
            for record in self.records if self.is_repeated and error is not None else ():
                record.withdraw_again()
            self.settle(result, error)

    def final_args(self) -> Mapping[str, Any]:
        """Return the arguments with the time that is left now."""
        if timeout_us := self.args.get("timeout_us"):
            self.args["timeout_us"] = max(int(self.limit.within(timeout_us / 1e6) * 1e6), 1)
        return self.args


class Turn(Unsent):
    """A place in the window, which is settled instead of sent.

    The window may send a request twice, and the node could not tell that from a second addition to a counter. The
    caller's own request follows the next question, so the node may have two windows of them to read.
    """

    def __init__(self, space: str, deadline: Deadline) -> None:
        super().__init__("", {"space": space}, (), deadline)


class Window:
    """The new lock requests of one session."""

    def __init__(self, channel: Channel, driver: LockDriver, clock_us: Callable[[], int], service: str) -> None:
        self.room = FIRST_SIZE  #: so many may be sent directly, unless others wait
        self.unsent: OrderedDict[int, Unsent] = OrderedDict()  #: by ``Unsent.key``, oldest first
        self._channel, self._driver, self._clock_us, self._service = channel, driver, clock_us, service
        self._size = FIRST_SIZE
        # A program's own stand-in for a channel cannot count, and so gets no window.
        self._unanswered: Callable[[], int] = channel.unanswered if isinstance(channel, Channel) else int
        # ``_step`` writes the rest.
        self._is_busy = False  #: it is sending, or waits for the node's answer
        self._answer: Reply | None = None
        self._batch: list[tuple[int, Unsent]] = []  #: taken from ``unsent``, and not certain to have been sent
        self._asked_at = 0
        self._delays = 0.0, 0.0  #: of the last two answers, in seconds. A single stall says nothing about the next

    def has_room(self, locks: int = 1) -> bool:
        """True if a request for so many locks may be sent directly. The caller then reduces ``room``."""
        if self.room <= 0 and not self._is_busy:
            self.room = self._size - locks * self._unanswered()  # the node has read all other requests
        return self.room > 0 and not self.unsent

    def add(self, request: Unsent) -> Unsent:
        """Let a request wait for its turn."""
        if not self._channel.local:
            encode([request.args])  # the caller must get that error
        self.unsent[request.key] = request
        if (answer := self._answer) is None or answer.settled:  # read last; otherwise the answer wakes the window
            self._wake()
        return request

    def withdraw(self, serial: int) -> bool:
        """Remove the request for the locks from this number on. False if the node may have it."""
        return self.unsent.pop(serial, None) is not None

    def close_space(self, space: str) -> None:
        """Refuse the requests in a lockspace, as the node refuses those that it has read."""
        for serial, request in self.unsent.copy().items():
            if request.args["space"] == space and self.withdraw(serial):
                request.settle(None, RequestFailed("canceled", "the lockspace was closed"))

    def _wake(self) -> None:
        self._driver.later(self._step)
        if not self._driver.blocks:  # an exception may end the first step, even before it has begun
            self._driver.later(self._step)

    def _step(self) -> None:
        answer = self._answer
        if not (self._is_busy or self.unsent) or (answer is not None and not answer.settled):
            return
        self._is_busy, self._answer = True, None
        room, self.room = self.room, 0
        if answer is not None:
            self._delays = self._delays[1], (self._clock_us() - self._asked_at) / 1e6
            offered = int(answer.result["requests"]) if answer.error is None else FIRST_SIZE
            room = self._size = min(offered, 2 * self._size) or 1  # many sessions may get the same large offer
        for _, request in self._batch:  # that of an interrupted step
            request.is_repeated, request.is_sent = True, not request.is_passed_over
        room -= self._take(sys.maxsize if self._channel.end_reason else room)  # at the end, each gets its error
        self._send()
        if room <= 0 and self.unsent:
            self._ask()
        else:
            self.room, self._is_busy = room, False

    def _take(self, room: int) -> int:
        """Add the first requests to the batch, and return for how many locks. Those that would be late yield."""
        needed, count = ANSWERS_PER_GRANT * min(self._delays), 0
        with contextlib.suppress(KeyError):
            while count < room:
                # One builtin call, so that no exception finds the request in neither place.
                self._batch.extend(map(self.unsent.popitem, [False]))
                _, request = self._batch[-1]
                has_rivals = len(self.unsent) * request.weight >= room - count
                if request.limit.over or (has_rivals and request.has_less_time_than(needed)):
                    request.is_passed_over = True
                else:
                    request.is_sent = True
                    count += request.weight
        return count

    def _send(self) -> None:
        for _, request in self._batch:
            if request.is_sent and isinstance(request, Turn):
                request.take_reply(None, None)
        batch = [request for _, request in self._batch if request.is_sent and not request.settled]
        for verb, requests in itertools.groupby(batch, lambda each: each.verb):
            frames = [(each.final_args(), each.take_reply) for each in requests]
            self._channel.request_all(self._service, verb, frames)
        for request in batch:
            for record in request.records:
                record.withdraw_if_given_up()
            request.sent.notify()
        self._batch.clear()

    def _ask(self) -> None:
        answer, self._asked_at = Reply(), self._clock_us()
        answer.then(self._wake)
        self._channel.request("node", "window", {}, answer.settle)
        self._answer = answer  # last, or the window might wait for a question that was never sent
