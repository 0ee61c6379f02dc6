"""A program's end of its session with a simulated node: the ``Channel`` under the real client."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any

from dlm.node.service import DlmService
from dlm.testing.programs.door import SILENT_LEASES, Door, LocalEnd, NodeEnd, RemoteEnd
from dlm.testing.programs.process import Process
from dlm.testing.programs.wire import END, Frame, Wire
from vsync.errors import ProtocolError
from vsync.ipc.channel import Channel
from vsync.ipc.lease_page import clock_changed, clock_shift
from vsync.ipc.remote.lease import Answer
from vsync.service import SharedMemory

__all__ = ["LocalChannel", "RemoteChannel", "Seat", "SimChannel"]

ASKS_PER_LEASE = 4  #: the real client asks twice as often, which costs time here and hides lapses


@dataclass(frozen=True, slots=True)
class Seat:
    """What a channel needs of its program. Times are in µs."""

    process: Process
    clock: Callable[[], int]  #: its boot-time clock
    way: Callable[[], int]  #: how long a frame takes to the node
    lag: Callable[[], int]  #: how long until it reads a frame
    changed: Callable[[], None]  #: a handle may have become valid, or got another mode


class SimChannel(Channel):
    """Two wires to the node's ``end``."""

    cut = False  #: the cable carries nothing
    clock_fell_behind = False  #: the lease page seemed to be written in the future

    def __init__(self, seat: Seat, end: NodeEnd) -> None:
        super().__init__()
        process, node = seat.process, end.door.node
        self.end = end
        self.welcome = {
            "session": end.number, "node": {"id": node.id, "name": f"n{node.id}"},
            "lease_us": node.core.config.timing.lease, "wanted": end.door.wants_clients(),
        }  # fmt: skip
        self._seat = seat
        self._sending = True
        self._up = Wire(process.scheduler, end.take, seat.way, lambda: not (self.cut or node.paused))
        self._down = Wire(process.scheduler, self._read, seat.lag, lambda: not (self.cut or process.stopped))
        end.send, end.go_on = self._down.send, self._up.go_on
        process.resumed.listeners = {self._down.go_on}

    @property
    def is_open(self) -> bool:
        """True until the program has noticed the end of the connection."""
        return self._closed is None

    @property
    def is_faulty(self) -> bool:
        """True if the program's frames do not reach the node."""
        return self.cut or not self._sending

    def hang_up(self) -> None:
        """Close the socket without a word, as the kernel does for a process that has ended."""
        if self._sending:
            self._sending = False
            self._up.send(END)

    def _transmit(self, rid: int, service: str, verb: str, args: Mapping[str, Any]) -> None:
        if self._sending:
            self._up.send([rid, service, verb, args])

    def _release(self) -> None:
        self.hang_up()

    def _read(self, frame: Frame) -> None:
        if self._closed is not None or not self._seat.process.alive:
            return
        if not frame:
            self.hang_up()
            self._end("the daemon has closed the connection")
        elif frame[0] == "error":
            self.end_code = frame[1]
            self._end(self._broken(ProtocolError(frame[2])))
        elif (frame[1] is False or frame[1:3] == ["node", "refused"]) and "argument" in frame[-1]:
            raise AssertionError(f"the node has refused a request of the client: {frame[-1]['message']}")
        else:
            self._handle(frame)
        self._seat.changed()


class LocalChannel(SimChannel):
    """A session on the node's host, with a lease page and perhaps an idle page.

    ``greeted`` and ``welcomed`` are the times around this moment by the program's clock.
    """

    def __init__(
        self, seat: Seat, door: Door, number: int, shares: bool, greeted: int, welcomed: int, same_clock: bool
    ) -> None:
        self._page = LocalEnd(door, number, seat.changed)
        super().__init__(seat, self._page)
        self.shared = SharedMemory() if shares else None
        self._shift = clock_shift(greeted, self._page.written, welcomed, same_clock)

    def lease_deadline(self) -> tuple[int, int]:
        """Read the page as ``LeasePageReader`` does."""
        page = self._page
        if self._closed is not None:
            return 0, 0
        if clock_changed(self._shift, page.written, self._seat.clock()):
            self.clock_fell_behind = True
            if self._seat.process.current is not None:  # else a rule only looks
                self._down.send(END)
            return 0, 0
        return page.generation, page.deadline + self._shift

    def hang_up_watch(self) -> Callable[[], bool]:
        """Read that word of the page."""
        return lambda: self._page.hung_up


class RemoteChannel(SimChannel):
    """A session from another host. It asks for its lease, and gives up a node that is silent."""

    remote = True

    def __init__(self, seat: Seat, door: Door, number: int) -> None:
        super().__init__(seat, RemoteEnd(door, number))
        lease = door.node.core.config.timing.lease
        self._answer = Answer(0, 0, 0, lease, SILENT_LEASES * lease)
        self.welcome = {**self.welcome, "features": sorted(DlmService.remote_features)}
        self._heard = self._had_lease = seat.clock()
        self._ask()

    def lease_deadline(self) -> tuple[int, int]:
        """Return what the last answer allows."""
        return (0, 0) if self._closed is not None else (self._answer.generation, self._answer.deadline)

    def mend(self) -> None:
        """The cable carries frames again, first those that have waited."""
        self.cut = False
        self._up.go_on()
        self._down.go_on()

    def reset(self) -> None:
        """Somebody on the way ends the connection for the node alone. The program notices only the silence."""
        self.hang_up()

    def _ask(self) -> None:
        process, now = self._seat.process, self._seat.clock()
        if self._closed is not None or not process.alive:
            return
        if not process.stopped and now - self._heard > self._answer.timeout:
            self._read(END)
            return
        if not process.stopped and self._sending:
            self._up.send(["lease", now])
        process.scheduler.after(self._answer.lease // ASKS_PER_LEASE, self._ask)

    def _handle(self, frame: Frame) -> None:
        self._heard = self._seat.clock()
        if frame[0] == "lease":
            self._answer = answer = Answer.of(frame)
            self.note_lease(answer.generation, answer.deadline)
            if answer.span or not answer.generation:
                self._had_lease = answer.asked
            elif answer.asked - self._had_lease > answer.timeout and self.may_leave():
                self._end("the daemon gives no lease")
        else:
            super()._handle(frame)

    def _release(self) -> None:
        if self._sending and self.confirms_end:
            self._up.send(["bye"])
        self.hang_up()
