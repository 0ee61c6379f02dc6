"""A client's connection to its node: one session after the other, for as long as the program lives.

A session is opened when a call needs one: at the first use, after the daemon has restarted, in a forked child, in
a new event loop. The program gets no new lock while it relies on one that has ended with a former session.
"""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import TYPE_CHECKING, Literal

from dlm.errors import ConfigError, ForkedProcess, NotConnected
from dlm.session import replies
from dlm.session.callbacks import HandleWatch
from dlm.session.deadline import Deadline, Timeout, checked_timeout
from dlm.session.flows import Driver, Flow
from dlm.session.session import Registration, Session
from vsync.helpers.clock import boot_us
from vsync.helpers.forked import close_in_child
from vsync.ipc.reply import Signal

if TYPE_CHECKING:
    from vsync.ipc.channel import Channel

__all__ = ["Connection", "Dropped", "OnState"]

Dropped = Literal["keep", "release"]
OnState = Callable[[str, str], object]  #: with the state and the reason

FLUSH_S = 1.0  #: how long closing waits until the daemon has read the last requests


class Connection:
    """Opens the sessions of a client and of its views. ``dlm.connect`` explains the options."""

    def __init__(
        self,
        new_driver: Callable[[], Driver],
        new_channel: Callable[[], Flow[Channel]],
        patience: Timeout,
        reconnect: bool,
        dropped: Dropped,
    ) -> None:
        if dropped not in ("keep", "release"):
            raise ConfigError(f"dropped is 'keep' or 'release', not {dropped!r}")
        self.patience = checked_timeout(patience)
        self.reconnect = reconnect
        self.dropped = dropped
        self.clock_us: Callable[[], int] = boot_us
        self.confirms_breaks = True  #: else a broken lock stays until its release, or for the rest of the lease
        self.reads_marks = True  #: else a break of one lock holds back the lease of the whole session
        self.closed = False  #: by the program
        self.session: Session | None = None  #: the latest one; it may have ended
        self.on_state: list[OnState] = []
        self.new_channel = new_channel
        self._new_driver = new_driver
        self._reset()
        close_in_child(self._reset)

    def _reset(self) -> None:
        """Forget what belongs to another process or event loop."""
        self.former: set[Session] = set()  #: sessions that have ended while the program relied on their locks
        self._watches: list[HandleWatch] = []
        self._dialing = threading.Lock()  #: only ``_dial`` takes it, where nothing interrupts
        self._dialed = Signal()
        self._attempts = 0
        self._failure: Exception | None = None

    @property
    def watch(self) -> HandleWatch:
        """Makes the callbacks. It is made at the first use, with its driver; the first of two counts."""
        if not self._watches:
            self._watches.append(HandleWatch(self, self._new_driver()))
        return self._watches[0]

    def driver(self) -> Driver:
        """Return the driver for a call that begins. A session ends if its event loop has."""
        if not self.watch.driver.usable():
            former = self.former
            if self.session is not None and not self.session.closed:
                former.add(self.session)
                self.session.end_all("session_closed")
                self.session.channel.close()
            self._reset()
            self.former = former
        return self.watch.driver

    def state(self) -> tuple[str, str]:
        """Return ``offline``, ``open``, ``suspended`` or ``closed``, and the reason."""
        session = self.session
        if self.closed:
            return "closed", "session_closed"
        if session is None or session.closed:
            return "offline", (session and session.closed) or "not_used"
        return ("open", "connected") if self.clock_us() < session.lease()[1] else ("suspended", "lease")

    def notice(self) -> None:
        """Let ``on_state`` be called if the state has changed."""
        for watch in self._watches[:1]:
            watch.notice()

    # -- opening

    async def open(self, deadline: Deadline) -> Session:
        """Return the session, after one attempt to open a new one if there is none. Raises ``NotConnected``."""
        driver, session = self.driver(), self.session
        if session is not None and not session.closed:
            return session
        if self.closed:
            raise NotConnected("the session was closed by this program")
        if session is not None and session.foreign and (session.channel.local or not self.reconnect):
            raise ForkedProcess("this client belongs to the parent process; connect again in the child")
        if session is not None and not self.reconnect:
            session.check_open()
        attempts = self._attempts
        driver.spawn(self._dial)
        if not await driver.wait(lambda: self._attempts != attempts, deadline.patient().rest(), self._dialed):
            raise NotConnected(replies.SILENT)
        if (failure := self._failure) is not None:
            if isinstance(failure, NotConnected) and session is not None and session.closed == "daemon_gone":
                raise NotConnected(f"{failure} (before that, {session.farewell})", url=failure.url) from failure
            raise failure
        assert self.session is not None
        return self.session

    def reopen(self) -> None:
        """Undo ``close``: the next call opens a session."""
        self.closed = False
        self.former.clear()
        try:
            self.driver()  # in the same event loop an attempt to connect may still be under way
        except RuntimeError:  # it was closed in another one, which goes on
            self._reset()

    def look_for_daemon(self) -> None:
        """Try to open a new session if the daemon has gone: the program watches the state, and makes no call."""
        if self.reconnect and self.state() == ("offline", "daemon_gone"):
            self.watch.driver.spawn(self._dial)

    async def _dial(self) -> None:
        """Make one attempt for all who wait."""
        if not self._dialing.acquire(blocking=False):
            return
        try:
            if self.session is None or self.session.closed:
                if self.session is not None and self.session.closed == "daemon_gone":
                    self.former.add(self.session)
                    self.session.channel.close()  # the node ends it first, so that nobody waits behind it
                self.session = Session(self, await self.new_channel())
            self._failure = None
            if self.closed:  # meanwhile
                await self.close()
        except Exception as error:  # noqa: BLE001 - raised in the callers
            self._failure = error
        finally:
            self._dialing.release()
            self._attempts += 1
            self._dialed.notify()
        if self._failure is None:
            self.notice()

    # -- ending

    def ended(self, session: Session) -> None:
        """Note the end of a session."""
        if session.closed == "daemon_gone" and self.on_state:
            self.watch.states.append(("offline", "daemon_gone"))

    def untold(self, xid: int, owner: int) -> list[Registration]:
        """Return the lost locks of former sessions on which this transaction, thread or task still relies."""
        found: list[Registration] = []
        for session in self.former.copy():
            notes = [note for note in session.registered.copy().values() if note.relied_on and not note.told]
            if not notes:
                self.former.discard(session)
            found += (n for n in notes if n.holder is None or n.holder[1] == owner or n.holder[0] == xid != 0)
        return found

    async def close(self) -> None:
        """End all handles, then the channel. For the daemon its end means that the client is dead."""
        self.closed = True
        session = self.session
        if session is not None and not session.foreign:
            try:
                session.end_all("session_closed")
                await session.channel.flushed(FLUSH_S)
            finally:
                session.channel.close()
        self.notice()
