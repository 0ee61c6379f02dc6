"""The session in which a client's replicas continue after the client's own one has ended.

All replicas of the client share it. It is opened when the first one asks, and closed when the last one has left.
"""

from __future__ import annotations

import random
import threading
import time
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, Protocol, runtime_checkable

from vsync.client.session_groups import SessionGroups
from vsync.errors import VsyncError
from vsync.helpers.url import parse
from vsync.ipc import restart_note
from vsync.ipc.channel import Channel
from vsync.ipc.handshake import program_name
from vsync.ipc.reply import Signal, run_blocking
from vsync.ipc.socket_channel import connect

if TYPE_CHECKING:
    from vsync.ipc.aio import LoopChannel


RETRY_S = 0.1  #: the longest pause between attempts to reach a local daemon
LONGEST_RETRY_S = 1.0  #: it grows to this for remote nodes, whose many clients all try together


@runtime_checkable
class EmbeddedNode(Protocol):
    """A ``Node`` of this program."""

    def channel(self, name: str = ...) -> Channel: ...

    async def _async_channel(self, name: str = ...) -> LoopChannel: ...

    def _is_running(self) -> bool: ...


class Redial(ABC):
    """Connects to a URL or an embedded node again. Subclasses run ``_dial`` in a thread or a task.

    Any other ``target`` cannot be dialed, as that of a client which was made from a bare channel.
    """

    def __init__(self, target: object, name: str | None, first: Channel) -> None:
        self.changed = Signal()  #: attempts continue while it has listeners
        self.closed = False  #: the program has closed the client
        self.failure = ""  #: why the last attempt has failed
        self.target = target if isinstance(target, str | EmbeddedNode) else None
        self._name = name or program_name()
        self._cluster, self._remote = first.welcome.get("cluster"), first.remote
        self._session: SessionGroups | None = None

    def session(self) -> SessionGroups | None:
        """Return the open session, or begin to open one. Listen to ``changed`` first."""
        session = self._open_session()
        if session is None:
            self._start()
        return session

    def has_stopped(self) -> bool:
        """True if there will never be another session. A daemon may always come back."""
        return self.target is None or (not isinstance(self.target, str) and not self.target._is_running())

    def was_stopped(self) -> bool:
        """True if the program has stopped its embedded node, which has not failed."""
        return self.target is not None and self.has_stopped() and getattr(self.target, "failure", None) is None

    def restart_wait_s(self) -> float:
        """Return the rest of the keep time if a local daemon has stopped for a restart, or else 0."""
        if self._remote or not isinstance(self.target, str):
            return 0
        return restart_note.remaining_us(parse(self.target).path) / 1e6

    def close(self) -> None:
        """End the session and the attempts. A signal handler may call it."""
        self.closed = True
        self.close_if_unused()
        self.changed.notify()

    def close_if_unused(self) -> None:
        """End the session unless a replica uses it or is about to."""
        if (session := self._open_session()) is not None:
            is_used = self.changed.listeners or session.groups
            if self.closed or not is_used:
                session.channel.close()

    @abstractmethod
    def _start(self) -> None:
        """Begin the attempts, unless they are in progress."""

    @abstractmethod
    async def _sleep(self, seconds: float) -> None:
        """Pause before an attempt."""

    @abstractmethod
    async def _open(self, target: str | EmbeddedNode) -> Channel:
        """Make one attempt."""

    def _open_session(self) -> SessionGroups | None:
        session = self._session
        return session if session is not None and session.channel.end_reason is None else None

    async def _dial(self) -> None:
        """Make attempts for as long as a session is needed."""
        pause = RETRY_S
        while self.target is not None and self.changed.listeners and not self.closed and not self._open_session():
            await self._sleep(random.SystemRandom().uniform(pause / 2, pause))
            try:
                self._connected(await self._open(self.target))
            except (VsyncError, OSError) as error:
                self._failed(error)
            if self._remote:
                pause = min(2 * pause, LONGEST_RETRY_S)

    def _failed(self, error: Exception) -> None:
        self.failure = str(error)
        if self.has_stopped():
            self.changed.notify()

    def _connected(self, channel: Channel) -> None:
        if (cluster := channel.welcome["cluster"]) != self._cluster:
            self.failure = f"the daemon now belongs to the cluster {cluster!r}, not to {self._cluster!r}"
            channel.close()
            return
        self._session, self.failure = SessionGroups(channel, self.close_if_unused), ""
        self.close_if_unused()
        self.changed.notify()


class ThreadRedial(Redial):
    """For a ``Client``."""

    def __init__(self, target: object, name: str | None, first: Channel) -> None:
        super().__init__(target, name, first)
        self._dialing = threading.Lock()

    def _start(self) -> None:
        if self._dialing.acquire(blocking=False):
            threading.Thread(target=self._run, name="vsync-redial", daemon=True).start()

    def _run(self) -> None:
        try:
            run_blocking(self._dial())
        finally:
            self._dialing.release()

    async def _sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def _open(self, target: str | EmbeddedNode) -> Channel:
        return connect(target, self._name) if isinstance(target, str) else target.channel(self._name)
