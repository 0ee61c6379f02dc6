"""A program's end of its session with a simulated node: the ``Channel`` under the real client."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from random import Random
from typing import Any

import vsync
from dlm.node.service import DlmService
from tests.lab.locks.programs.door import SILENT_LEASES, Door, LocalEnd, NodeEnd, RemoteEnd
from tests.lab.locks.programs.process import Process
from tests.lab.locks.programs.wire import END, Frame, Wire
from tests.lab.ring.simulator.former_release import FormerCore
from vsync.errors import ProtocolError
from vsync.ipc.channel import Channel
from vsync.ipc.lease_page import clock_changed, clock_shift
from vsync.ipc.remote.lease import Answer
from vsync.ipc.remote.pace import Pace, Step
from vsync.service import SharedMemory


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
            "version": FormerCore.version if node.former else vsync.__version__,
        }  # fmt: skip
        self._seat = seat
        self._sending = True
        self._up = Wire(process.scheduler, end.take, seat.way, lambda: not (self.cut or node.paused))
        self._down = Wire(process.scheduler, self._read, seat.lag, lambda: not (self.cut or process.stopped))
        end.send, end.go_on = self._down.send, self._up.go_on
        process.on_resume[self._resume] = None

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

    def _resume(self) -> None:
        self._down.go_on()

    def _release(self) -> None:
        self._seat.process.on_resume.pop(self._resume, None)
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
    """A session from another host. The real ``Pace`` decides when it asks for its lease and when it leaves.

    As with the real tunnel, ``Pace`` learns of a frame when it arrives, even if the program reads it much later.
    ``count`` is called with the name of each decision that a run should meet.
    """

    remote = True
    pace: Pace

    def __init__(
        self, seat: Seat, door: Door, number: int, has_choice: bool, rng: Random, count: Callable[[str], object]
    ) -> None:
        end, process, now = RemoteEnd(door, number), seat.process, seat.clock()
        super().__init__(seat, end)
        lease = door.node.core.config.timing.lease
        self.welcome = {**self.welcome, "features": sorted(DlmService.remote_features)}
        self.pace = Pace(self, Answer(now - 2 * seat.way(), 0, 0, lease, SILENT_LEASES * lease), now, rng.random)
        self.is_answered = False  #: the first answer has been read; the real ``dial`` returns only then
        self._has_choice, self._count = has_choice, count
        self._arrivals = Wire(process.scheduler, self._arrived, seat.way, lambda: not (self.cut or process.stopped))
        self._unread = 0  #: replies and pushes that have arrived
        self._has_request = False
        self._step_at: int | None = None  #: by the scheduler
        end.send, end.has_unread = self._from_node, lambda: bool(self._up.frames) and not self.cut
        self._up.send(["lease", now])
        self._step_after(self.pace.interval)

    def lease_deadline(self) -> tuple[int, int]:
        """Return what the last answer allows."""
        return (0, 0) if self._closed is not None else (self.pace.answer.generation, self.pace.answer.deadline)

    def mend(self) -> None:
        """The cable carries frames again, first those that have waited."""
        self.cut = False
        self._up.go_on()
        self._resume()

    def reset(self) -> None:
        """Somebody on the way ends the connection for the node alone. The program notices only the silence."""
        self.hang_up()

    def give_up(self) -> None:
        """A silent node gets no ``bye``."""
        self._count("left a node without a lease")
        if self.pace.is_silent(self._seat.clock()):
            self.hang_up()
        self._end("the daemon gives no lease")

    def _resume(self) -> None:
        self._arrivals.go_on()
        super()._resume()
        self._step_after(1)

    # -- what the tunnel does

    def _transmit(self, rid: int, service: str, verb: str, args: Mapping[str, Any]) -> None:
        super()._transmit(rid, service, verb, args)
        self._has_request = True
        self._step_after(0)

    def _from_node(self, frame: Frame) -> None:
        if frame:
            self._arrivals.send(frame[:1])
        self._down.send(frame)

    def _arrived(self, frame: Frame) -> None:
        self.pace.heard, is_news = self._seat.clock(), frame != ["lease"]
        self._step(is_news)
        self._unread += is_news

    def _step(self, has_news: bool) -> None:
        pace, process, now = self.pace, self._seat.process, self._seat.clock()
        if self._closed is not None or not process.alive or process.stopped:
            return
        step = pace.step(now)
        if step is Step.CLOSE:
            self._read(END)
            return
        if step is Step.SEARCH:
            self._count("searched for a better node")
            process.signal(self.on_unserved)
        has_request, self._has_request = self._has_request, False
        if pace.should_ask(now, has_request, has_news, self._unread > 0) and self._sending:
            self._up.send(["lease", now])
            if pace.rests:
                self._count("woken from a rest" if pace.is_waking() else "renewed at rest")
        self._step_after(pace.next_deadline(now) - now)

    def _step_after(self, micros: int) -> None:
        scheduler = self._seat.process.scheduler
        at = scheduler.now + max(micros, 0)
        if self._step_at is None or at < self._step_at:
            self._step_at = at
            scheduler.at(at, self._step_if_due, at)

    def _step_if_due(self, at: int) -> None:
        if at == self._step_at:
            self._step_at = None
            self._step(False)

    # -- what the reader does

    def _handle(self, frame: Frame) -> None:
        if frame[0] != "lease":
            self._unread -= 1
            super()._handle(frame)
            return
        answer, now = Answer.of(frame), self._seat.clock()
        self.note_lease(answer.generation, answer.deadline)
        self.pace.answered(answer, now)
        self.is_answered = True
        self.renewed.notify()
        if self.pace.leaves_refusing_node(self._has_choice):
            self.give_up()
        self._step_after(self.pace.next_deadline(now) - now)  # the lease may have become shorter

    def _release(self) -> None:
        if self._sending and self.confirms_end:
            self._up.send(["bye"])
        super()._release()
        self.renewed.notify()
