"""The node's end of the sessions of programs: what the daemon's shell does around the core.

The real ``Leases`` decides when a lease is published, and the real ``Promise`` what a remote client is told. The
rest follows ``vsync.runtime.loop`` and ``vsync.ipc.remote.server``: leases go before replies, and services hear of
the end of a remote session only after its ``bye`` or its last lease.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from dlm.node.service import DlmService
from tests.lab.locks.programs.wire import END, Frame
from tests.lab.ring.simulator.host import SimNode
from vsync.ipc.remote.lease import Answer, Promise
from vsync.ipc.sessions import Session
from vsync.runtime.loop.leases import Leases
from vsync.service import Credentials

SILENT_LEASES = 2  #: a remote session ends after so long a silence, as with the default timers


class Door:
    """The sessions of one daemon process."""

    def __init__(self, node: SimNode, locker: DlmService) -> None:
        self.node = node
        self.open = True  #: the process runs
        self.ends: dict[int, NodeEnd] = {}  #: by session, until services hear of its end
        self.unsent: dict[int, NodeEnd] = {}
        self.locker = locker
        self._leases = Leases(locker.lease, locker.common_lease, lambda: node.core.config.timing, locker.own_leases)

    def admit(self, end: NodeEnd, who: Credentials) -> None:
        """Open a session, unless the process has ended since the client has connected."""
        if not self.open:
            end.send(END)
            return
        self.ends[end.number] = self.unsent[end.number] = end
        if isinstance(end, RemoteEnd):
            who = replace(who, last_heard=end.last_heard)
        self.node.admit(end.number, who)

    def end_turn(self) -> None:
        """Publish the leases, then send the frames."""
        if self.ends:
            self._leases.publish(self.ends, self.unsent, False, self.node.clock())
            while self.unsent:
                self.unsent.popitem()[1].flush()
            for end in self.ends.values():
                end.go_on()

    def gives_leases(self) -> bool:
        """True if a lease that the service has given out still runs, published or not."""
        return self.locker.lease(0)[1] > self.node.clock()

    def serves(self) -> bool:
        """True if the node could resume a lock now: it has a working ring, the table, and no grace period."""
        node, replica = self.node, self.locker.replica
        if node.paused or node.leaving or node.state != "operational" or not self.gives_leases():
            return False
        return replica.open and node.clock() >= replica.lease.grace_until

    def has_parked_locks(self) -> bool:
        """True if ``dlm ls`` would show a parked lock."""
        waits = self.locker.table.waits
        return len(waits.parked) > len(waits.overdue.locks)

    def wants_clients(self) -> bool:
        """False if a remote client should prefer another node."""
        return self.locker.wants_clients()

    def lets_leave(self) -> bool:
        """Dismiss the remote sessions. True when all of them are over."""
        remote = [end for end in self.ends.values() if isinstance(end, RemoteEnd)]
        for end in remote:
            end.dismiss("stopped", "the node is leaving")
        return not remote

    def close(self) -> None:
        """The process has ended. The kernel closes its sockets; its lease pages stay as they are."""
        self.open = False
        for end in self.ends.values():
            end.send(END)
        self.ends.clear()


class NodeEnd(Session):
    """One session. The channel sets ``send`` and ``go_on``, which belong to the wires."""

    send: Callable[[Frame], None]
    go_on: Callable[[], None]

    def __init__(self, door: Door, number: int) -> None:
        self.door, self.number = door, number
        self._frames: list[Frame] = []
        self._put = self._queue

    def _queue(self, frame: Frame) -> None:
        self._frames.append(frame)
        self.door.unsent[self.number] = self

    def flush(self) -> None:
        """Send the frames of this turn."""
        frames, self._frames = self._frames, []
        for frame in frames:
            self.send(frame)

    def end(self, code: str, text: str) -> None:
        """Send the last frame."""
        self.end_code = code
        self.send(["error", code, text])

    def take(self, frame: Frame) -> None:
        """Handle a frame of the client."""
        if self.number not in self.door.ends:
            return
        if frame:
            self.door.node.request(self.number, *frame)
        else:
            self._finish()

    def _finish(self) -> None:
        if self.door.ends.pop(self.number, None):
            self.door.unsent.pop(self.number, None)
            if self.end_code:
                self.door.node.interrupted(self.number, self.end_code)
            self.door.node.close_session(self.number)


class LocalEnd(NodeEnd):
    """A session over the Unix socket, with its lease page. ``renewed`` is called after each write."""

    def __init__(self, door: Door, number: int, renewed: Callable[[], None]) -> None:
        super().__init__(door, number)
        self.generation = self.deadline = 0
        self.written = door.node.clock()
        self.hung_up = False  #: a word of the page
        self._renewed = renewed

    def _finish(self) -> None:
        self.hung_up = True
        self.door.node.hung_up(self.number)
        super()._finish()

    def lease(self, generation: int, deadline: int) -> None:
        """Write the page."""
        self.generation, self.deadline, self.written = generation, deadline, self.door.node.clock()
        self._renewed()


class RemoteEnd(NodeEnd):
    """A session over the network. The channel also sets ``has_unread``."""

    has_unread: Callable[[], bool] = staticmethod(lambda: False)

    def __init__(self, door: Door, number: int) -> None:
        super().__init__(door, number)
        self._promise = Promise()
        self._lease = 0, 0
        self._told: Answer | None = None
        self._ending = False  #: it gets no more lease, and its requests are dropped
        self._heard = door.node.clock()
        self._review()

    def lease(self, generation: int, deadline: int) -> None:
        """Note the lease for the next answer."""
        self._lease = generation, deadline
        self.door.unsent[self.number] = self

    def flush(self) -> None:
        """Send the frames, and the lease behind them."""
        super().flush()
        config = self.door.node.core.config
        if not config.quorum.excludes:
            self.dismiss("policy", "the quorum policy allows split brain")
        if not self._ending:
            lease = config.timing.lease
            answer = self._promise.answer(*self._lease, lease, SILENT_LEASES * lease, self.door.node.clock())
            if answer is not None and answer.is_news(self._told):
                self._told = answer
                self.send(["lease", *answer])

    def take(self, frame: list[Any]) -> None:
        """Handle a frame of the client. The end of the connection proves nothing."""
        if self.number not in self.door.ends:
            return
        self._heard = self.door.node.clock()
        if frame == ["bye"]:
            self._finish()
        elif not frame:
            self.end_code = self.end_code or "disconnected"
            self._ending = True
        elif not self._ending and frame[0] == "lease":
            self._promise.ask(frame[1], self._heard)
            self.door.unsent[self.number] = self
            self.door.end_turn()
        elif not self._ending:
            super().take(frame)

    def last_heard(self) -> int | None:
        """Return when the last frame arrived, unless the connection has closed."""
        return None if self._ending else self._heard

    def dismiss(self, code: str, text: str) -> None:
        """Send the last frame, and wait for ``bye``."""
        if not self._ending:
            self._ending = True
            self.end(code, text)

    def _review(self) -> None:
        node = self.door.node
        lease = node.core.config.timing.lease
        is_silent = node.clock() - self._heard >= SILENT_LEASES * lease and not self.has_unread()
        if not node.paused and is_silent:
            self.dismiss("silent", "nothing was received from this client")
        if not node.paused and self._ending and node.clock() >= self._promise.until:
            self._finish()
        else:
            node.cluster.scheduler.after(lease // 8, self._review_if_open)

    def _review_if_open(self) -> None:
        if self.number in self.door.ends:
            self._review()
