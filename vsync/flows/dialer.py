"""Opens the sessions of a client, one after the other, for as long as the program lives.

A session is opened when a call needs one: at the first use, after the daemon has restarted, in a forked child, in
a new event loop. A remote client also opens one to leave a node that drains or has no lease. It closes the previous
session only when it has a better one.
"""

from __future__ import annotations

import contextlib
import logging
import os
import stat
import threading
from abc import ABC, abstractmethod
from collections.abc import Callable
from typing import Any, Generic, Protocol, TypeVar

from vsync.errors import DaemonTooOld, ForkedProcess, NoRemoteNode, NotConnected, VsyncError
from vsync.flows.deadline import GRACE_S, Deadline
from vsync.flows.flow import Driver, Flow
from vsync.helpers.clock import boot_us
from vsync.helpers.url import parse
from vsync.ipc import restart_note
from vsync.ipc.channel import Channel
from vsync.ipc.reply import Signal
from vsync.ipc.socket_channel import IS_IT_STOPPED, url_of

OnState = Callable[[str, str], object]  #: with the state and the reason

STOPPING = "stopping"  #: a phase of a node; the other one is ``draining``
SILENT = f"the daemon does not answer; {IS_IT_STOPPED}"
RETRY_S = 0.05  #: between attempts to reach a daemon that is away
LONGEST_RETRY_S = 2.0  #: the pause grows to this for remote nodes, whose many clients try simultaneously
CROWD = 10  #: callers that pause together; more than that pause longer, in proportion to their number
LASTING = 5  #: attempts that fail for the same cause, before the log names it
QUIET_US = 2_000_000  #: a call waits so long for a local daemon before the log says why
REPEAT_US = 60_000_000  #: at least so long until the log names another cause


class Dialed(Protocol):
    """What a dialer needs to know of a session."""

    channel: Channel
    phase: str  #: ``STOPPING`` if the node has announced its stop
    keep_us: int  #: for how long the node is expected back after that

    @property
    def farewell(self) -> str:
        """Why the channel has closed."""

    @property
    def lease(self) -> Callable[[], tuple[int, int]]:
        """The channel's ``lease_deadline``."""

    @property
    def closed(self) -> str | None:
        """``daemon_gone`` or another reason if the session has closed."""

    @property
    def foreign(self) -> bool:
        """True in a child of the process that opened the session."""

    def check_open(self) -> None:
        """Raise ``NotConnected`` if the session has closed."""


S = TypeVar("S", bound=Dialed)


class Dialer(ABC, Generic[S]):
    """The part of a connection that is the same for locks, groups and replicas."""

    #: Each library has its own exceptions and its own logger.
    not_connected: type[NotConnected] = NotConnected
    forked_process: type[Exception] = ForkedProcess
    logger = "vsync"
    changed: Signal  #: the session's channel may now be left

    def __init__(self, new_channel: Callable[[], Flow[Channel]], reconnect: bool) -> None:
        self.new_channel = new_channel
        self.reconnect = reconnect
        self.moves = reconnect  #: Its locks may be resumed.
        #: No session follows a stop of an embedded node, so its locks are resumed only after an eviction.
        self.is_embedded = False
        #: True while the node is embedded, and joins its cluster again by itself after a removal.
        self.node_rejoins: Callable[[], bool] = lambda: False
        self._node_runs: Callable[[], bool] | None = None  #: only for an embedded node
        self.jitter: Callable[[], float] = _random_fraction
        self.clock_us: Callable[[], int] = boot_us
        self.closed = False  #: by the program
        self.session: S | None = None  #: the latest one; it may have ended
        self.on_state: list[OnState] = []
        self.target: Any = None  #: see ``attach``
        self.name: str | None = None  #: of the client, for operators
        self.url = ""  #: of remote nodes, for messages
        self._socket = ""  #: of a local daemon

    def _reset(self) -> None:
        """Forget what belongs to another process or event loop."""
        self._back_by = 0  #: a daemon that has stopped in order is expected until then
        self._noted_until = 0  #: the same according to its note, but only for failed attempts to connect
        self._setbacks = 0  #: attempts in a row that have found no node that serves
        self._remote = False
        self._next_look = 0
        self._cause = "", 0  #: of the last attempts, and how many of them have failed for it
        self._logged_cause = ""  #: why calls wait for a local daemon
        self._quiet_until: int | None = None  #: ``None`` if no call has waited since the last session began
        self._dialing = threading.Lock()  #: only ``_dial`` takes it, where nothing interrupts
        self.dialed = Signal()  #: an attempt to connect has ended
        self._pausing = Signal()  #: never notified; it has a listener for each caller in ``pause``
        self._no_longer_offline = Signal()
        self.failed_dials = 0
        self._attempts = 0
        self._failure: Exception | None = None

    @property
    @abstractmethod
    def background(self) -> Driver:
        """The driver for work that continues alongside the program."""

    @abstractmethod
    def driver(self) -> Driver:
        """Return the driver for a call that begins."""

    @abstractmethod
    def notice(self) -> None:
        """Let ``on_state`` be called if the state has changed."""

    @abstractmethod
    async def close(self) -> None:
        """Close the session, and open no other."""

    @abstractmethod
    def _new_session(self, channel: Channel) -> S: ...

    @abstractmethod
    def _news(self, session: S) -> None:
        """A session has begun or ended."""

    def _retire(self, session: S) -> None:
        """A session is about to be replaced."""

    def _advise(self, error: Exception) -> None:
        """Extend the message of a failed attempt to open the first session with a local daemon."""

    def attach(self, node: Any) -> None:
        """Note what the program has named: a URL, nothing, or a node of its own process."""
        self.target = node
        if node is None or isinstance(node, str | os.PathLike):
            self.url = url_of(node) if url_of(node).startswith("vsync://") else ""
            with contextlib.suppress(VsyncError):  # the first attempt to connect reports it
                self._socket = "" if self.url else parse(url_of(node)).path
        else:
            self.is_embedded = True
            self._node_runs = bool
            with contextlib.suppress(AttributeError):  # only a ``vsync.Node`` has these
                self.node_rejoins, self._node_runs = node._rejoins, node._is_running

    def state(self) -> tuple[str, str]:
        """Return ``offline``, ``open``, ``suspended`` or ``closed``, and the reason."""
        session = self.session
        if self.closed:
            return "closed", "session_closed"
        if session is None or session.closed:
            return "offline", (session and session.closed) or "not_used"
        return ("open", "connected") if self.clock_us() < session.lease()[1] else ("suspended", "lease")

    async def open(self, deadline: Deadline) -> S:
        """Return the session, after one attempt to open a new one if there is none. Raises ``NotConnected``."""
        self.driver()
        session = self.session
        if session is not None and not session.closed:
            return session
        if self.closed:
            raise self.not_connected(
                "the session was closed by this program; create a new client, or call open() on an AsyncClient"
            )
        if session is not None and session.foreign and (session.channel.local or not self.reconnect):
            raise self.forked_process("this client belongs to the parent process; connect again in the child")
        if session is not None and not self.reconnect:
            session.check_open()
        if not await self._try(self._dial, deadline):
            raise self.not_connected(f"{SILENT}{self._tried()}")
        if (failure := self._failure) is not None:
            if isinstance(failure, NotConnected) and session is not None and session.closed == "daemon_gone":
                raise self.not_connected(
                    f"{failure} (before that, {session.farewell})", url=failure.url
                ) from failure
            try:
                raise failure
            finally:
                del failure  # a cycle through the traceback would keep a dropped client's next session open
        assert self.session is not None
        return self.session

    async def _try(self, dial: Callable[[], Flow[None]], deadline: Deadline) -> bool:
        """Wait for the end of an attempt, this one or one that is in flight. Return ``False`` at the deadline."""
        driver, attempts = self.background, self._attempts
        driver.spawn(dial)
        return await driver.wait(lambda: self._attempts != attempts, deadline.patient().rest(), self.dialed)

    def _tried(self) -> str:
        return f" Tried: {self.url.partition('?')[0]}" if self.url else ""

    async def leave_node(self, session: S, deadline: Deadline) -> bool:
        """A session has not served a request. Return True if a remote client has another one now.

        Only that session is left. Else two threads would close each other's new sessions forever.
        """
        if not (session.channel.remote and self.moves):
            return False
        if session.closed or session is not self.session:
            return self.session is not None and not self.session.closed
        keeping = GRACE_S if session.keep_us and session.phase else 0  # its locks are about to be kept
        await self.background.wait(session.channel.may_leave, deadline.patient().within(keeping), self.changed)
        if session.channel.may_leave():
            await self._try(lambda: self._dial(session), deadline)
        return self.session is not session

    def expects_daemon(self, url: str | None = None) -> bool:
        """True if the daemon stops in order, or has done so less than the keep time ago."""
        session = self.session
        if session is not None and not session.closed and session.phase == STOPPING:
            return True
        if self.clock_us() < self._back_by:
            return True
        return url is not None and (
            self.clock_us() < self._noted_until or restart_note.is_expected(parse(url).path)
        )

    def follows_restart(self) -> bool:
        """True within the keep time after a graceful stop, when the next daemon may not have a quorum yet."""
        return self.expects_daemon() or self.clock_us() < self._noted_until

    def may_get_daemon(self) -> bool:
        """False if waiting is futile, because the daemon was never set up, or the embedded node has stopped.

        It is not enough that this client has never had a session: a service may start during an outage.
        """
        if self._node_runs is not None:
            return self._node_runs()
        if self.session is not None:
            return self.reconnect
        url = getattr(self._failure, "url", None)
        if url is None or self._failure is None:  # something has accepted the connection, but is silent
            return True
        address, cause = parse(url), self._failure.__cause__
        if address.hosts:  # a missing key stays missing, but a node that refuses the key may only be behind
            return isinstance(cause, NoRemoteNode)
        return not isinstance(cause and cause.__cause__, DaemonTooOld) and _is_set_up(address.path)

    def pause_s(self) -> float:
        """Return how long to wait before the next attempt."""
        if not self._remote:
            return RETRY_S
        return min(RETRY_S * 2.0 ** min(self._setbacks, 10), LONGEST_RETRY_S) * (1 + self.jitter()) / 2

    async def pause(self, deadline: Deadline, patience: Deadline) -> None:
        """Wait before a call's next attempt. Hundreds of callers at the usual pace would use all the CPU time."""
        driver = self.driver()
        self._log_wait()
        await driver.wait(lambda: False, deadline.patient().within(self.pause_s()), self._pausing)
        if (others := len(self._pausing.listeners)) >= CROWD:
            longer = deadline.within(min(RETRY_S * others / CROWD, LONGEST_RETRY_S))
            longer = patience.within(longer) if patience.timeout else longer
            await driver.wait(lambda: self.state()[0] != "offline", longer, self._pausing, self._no_longer_offline)

    def _log_wait(self) -> None:
        """Say why calls wait for a local daemon. For remote nodes, ``_note_setback`` does."""
        failure, now = self._failure, self.clock_us()
        if self._remote or failure is None:
            return
        if self._quiet_until is None:
            self._quiet_until = now + QUIET_US
        if now < self._quiet_until:
            return
        is_planned = self.expects_daemon(getattr(failure, "url", None))
        cause = "the daemon is restarting" if is_planned else str(failure)
        if cause != self._logged_cause:
            self._logged_cause, self._quiet_until = cause, now + (0 if is_planned else REPEAT_US)
            logging.getLogger(self.logger).log(
                logging.INFO if is_planned else logging.WARNING, "still trying to connect: %s", cause
            )

    @property
    def is_dialing(self) -> bool:
        """True while an attempt to connect is in flight."""
        return self._dialing.locked()

    def dial_soon(self) -> None:
        """Try to open a new session in the background."""
        if not self._dialing.locked():
            self.background.spawn(self._dial)

    def search(self, session: S) -> None:
        """Try to replace a remote session whose node has been silent, or without a lease, for too long."""
        if self._is_unserved(session) and not (session.closed or self._dialing.locked()):
            self.background.spawn(lambda: self._dial(session, is_search=True))

    def _is_unserved(self, session: S) -> bool:
        pace = session.channel.pace
        return pace is not None and pace.is_unserved(self.clock_us())

    def look_for_daemon(self) -> None:
        """Try to open a new session if the daemon has gone: the program watches the state, and makes no call."""
        if self.reconnect and self.state() == ("offline", "daemon_gone") and self.clock_us() >= self._next_look:
            self._next_look = self.clock_us() + int(self.pause_s() * 1e6)
            self.dial_soon()

    async def _dial(self, instead_of: S | None = None, is_search: bool = False) -> None:
        """Make one attempt for all who wait. A session that is open ends only for a node that gives locks."""
        if not self._dialing.acquire(blocking=False):
            return
        try:
            if self.session is None or self.session.closed:
                if self.session is not None and self.session.closed == "daemon_gone":
                    self._retire(self.session)
                    self.session.channel.close()  # the node ends it first, so that nobody waits behind it
                self._read_restart_note()  # first: the next daemon may remove it right after this attempt
                self._begin(await self.new_channel())
            elif self.session is instead_of:
                self._replace(self.session, await self.new_channel(), is_search)
            self._failure = None
            if self.closed:  # meanwhile
                await self.close()
        except Exception as error:  # noqa: BLE001 - raised in the callers
            if self.session is None and not self.url:  # a client that had a session has a cluster
                self._advise(error)
            self._failure = error
            self.failed_dials += 1
            self._note_setback(error)
        finally:
            self._dialing.release()
            self._attempts += 1
            self.dialed.notify()
        if self._failure is None:
            if self.session is not None and self.session.closed:  # the keeper may be waiting for this very attempt
                self._news(self.session)
            self.notice()

    def _read_restart_note(self) -> None:
        if self._socket and (remaining := restart_note.remaining_us(self._socket)):
            self._noted_until = self.clock_us() + remaining

    def _begin(self, channel: Channel) -> None:
        self._remote, self._cause = channel.remote, ("", 0)
        self._logged_cause, self._quiet_until = "", None
        self._setbacks = 0 if channel.welcome.get("wanted", True) else self._setbacks + 1
        self.session = self._new_session(channel)
        self._news(self.session)
        self._no_longer_offline.notify()

    def _replace(self, session: S, channel: Channel, is_search: bool) -> None:
        if not (session.closed or self._is_better(channel, session, is_search)):
            self._setbacks += 1
            channel.close()
            return
        self._retire(session)
        if self._is_unserved(session):
            session.channel.give_up()
        else:
            session.channel.close()
        self._begin(channel)

    def _is_better(self, channel: Channel, session: S, is_search: bool) -> bool:
        """True if a new channel should replace an open session, whose node may have recovered during the attempt.

        A search may cost ordinary locks. They have been suspended for long, and the cluster continues without them.
        """
        now, previous = self.clock_us(), session.channel
        has_lease = now < channel.lease_deadline()[1]
        if not is_search:
            is_usable = has_lease or session.phase == STOPPING
            return is_usable and bool(channel.welcome.get("wanted")) and previous.may_leave()
        assert previous.pace is not None
        # If the same node has a lease now, the previous session is about to get it, unless it is cut off.
        is_other_way = channel.welcome.get("node") != previous.welcome.get("node") or previous.pace.is_silent(now)
        return has_lease and is_other_way and self._is_unserved(session)

    def _note_setback(self, error: Exception) -> None:
        with contextlib.suppress(VsyncError):
            self._remote = self._remote or bool(parse(getattr(error, "url", None) or "").hosts)
        self._setbacks += 1
        cause = "; ".join(sorted(str(error).replace(": ", "; ").split("; ")))  # the nodes come in any order
        self._cause = cause, 1 + (self._cause[1] if cause == self._cause[0] else 0)
        if self._remote and self._cause[1] == LASTING:
            logging.getLogger(self.logger).warning("still trying to connect: %s", error)

    def expect_restart(self, session: S) -> None:
        """A session is about to end. If its daemon stops gracefully, calls wait for the next one."""
        if not session.closed:
            self._noted_until = 0  # that restart was before this session
        if session.phase == STOPPING:
            self._back_by = self.clock_us() + session.keep_us


def _is_set_up(socket: str) -> bool:
    """True if a daemon may listen at this path. Its directory outlasts it, and is created when the host boots."""
    try:
        return stat.S_ISSOCK(os.stat(socket).st_mode)
    except FileNotFoundError:  # the root and the working directory always exist, so they prove nothing
        return os.path.dirname(socket) not in ("", "/") and os.path.isdir(os.path.dirname(socket))
    except (OSError, ValueError):
        return False


def _random_fraction() -> float:
    """Return a number from 0 up to 1. It comes from the kernel, because forked children must not draw alike."""
    return int.from_bytes(os.urandom(4)) / (1 << 32)
