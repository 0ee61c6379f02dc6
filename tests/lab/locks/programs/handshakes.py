"""What a new remote session costs: the node works on one step of one handshake at a time.

The real ``Admission`` chooses each step. The rest follows ``vsync.ipc.remote.door``, without the bytes of TLS.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from itertools import count

from tests.lab.locks.programs.door import Door
from tests.lab.locks.programs.process import SECOND, Process
from vsync.ipc.remote.handshakes import LISTENER, TICK_US, Admission
from vsync.ipc.reply import Signal

STEPS = 2  #: The node answers the client's first message, and verifies its second one.
TIMEOUT_LEASES = 2.5  #: A client waits this long for each answer, as with the default timers.
STALL_LEASES = 0.15  #: After this time, a client that knows other nodes tries them if its node is stalled.


@dataclass(slots=True)
class _Connection:
    source: str
    sent: int = 1  #: The client's messages that have arrived. The first one comes with the connection.
    answered: int = 0
    is_closed: bool = False
    changed: Signal = field(default_factory=Signal)


class ClientPort:
    """The handshakes of one daemon process. Each step takes ``step_us``."""

    def __init__(self, door: Door, step_us: int, met: Counter[str]) -> None:
        self.admission = Admission()
        self._door, self._step_us, self._met = door, step_us, met
        self._scheduler = door.node.cluster.scheduler
        self._numbers = count()
        self._backlog: list[_Connection] = []
        self._accepted: dict[int, _Connection] = {}
        self._is_working = self._is_ticking = False

    async def shake_hands(self, process: Process, source: str, way_us: int, has_choice: bool) -> bool:
        """Run the client's side. Return False if the node has closed the connection, or has not answered."""
        connection, lease_s = _Connection(source), self._door.node.core.config.timing.lease / SECOND

        def is_answered() -> bool:
            return connection.is_closed or connection.answered == connection.sent

        await process.sleep(way_us)
        self._met["handshake waits for another"] += self._is_working
        self._backlog.append(connection)
        try:
            while not connection.is_closed and connection.answered < STEPS:
                if connection.answered:
                    await process.sleep(2 * way_us)
                    connection.sent += 1
                self._work()
                give_up_at = self._scheduler.now + TIMEOUT_LEASES * lease_s * SECOND
                while not await process.wait(is_answered, STALL_LEASES * lease_s, connection.changed):
                    if (has_choice and self._door.node.paused) or self._scheduler.now >= give_up_at:
                        return False
            return not connection.is_closed and self._door.open
        finally:
            connection.is_closed = True

    def close(self) -> None:
        """The process has exited, and the kernel closes its connections."""
        for connection in (*self._backlog, *self._accepted.values()):
            connection.is_closed = True
            connection.changed.notify()
        self._backlog.clear()
        self._accepted.clear()

    def _work(self) -> None:
        """Take steps until one of them takes time."""
        if not self._door.open:
            self.close()
            return
        if not self._is_ticking:
            self._is_ticking = True
            self._scheduler.after(TICK_US, self._tick)
        while not (self._is_working or self._door.node.paused):
            now = self._poll()
            number = self.admission.take_next(now)
            if number is None:
                return
            if number == LISTENER:
                self._accept(now)
            elif self._accepted[number].is_closed:
                self._drop(number)
            else:
                self._is_working = True
                self._scheduler.after(self._step_us, self._finish_step, number)

    def _poll(self) -> int:
        """Tell ``admission`` which connections are ready. Return the node's time."""
        now = self._door.node.clock()
        ready = [number for number, each in self._accepted.items() if each.is_closed or each.sent > each.answered]
        self.admission.note_ready([*ready, LISTENER] if self._backlog else ready, now)
        return now

    def _accept(self, now: int) -> None:
        number = next(self._numbers)
        connection = self._accepted[number] = self._backlog.pop(0)
        if (displaced := self.admission.add(number, connection.source, now)) is not None:
            self._drop(displaced)

    def _finish_step(self, number: int) -> None:
        self._is_working = False
        if not self._door.open:
            return
        connection = self._accepted[number]
        connection.answered += 1
        connection.changed.notify()
        if connection.answered < STEPS:
            self.admission.note_answer(number, self._door.node.clock())
            self.admission.charge(number, self._step_us)
        else:
            self.admission.admit(number)
            del self._accepted[number]
        self._work()

    def _tick(self) -> None:
        self._is_ticking = False
        if self._is_working:  # the node has one thread
            self._is_ticking = True
            self._scheduler.after(self._step_us // 2 + 1, self._tick)
        elif self._door.open and not self._door.node.paused:
            for number in self.admission.tick(self._poll()):
                self._drop(number)
        if self._backlog or self._accepted or self.admission.budget <= 0:
            self._work()

    def _drop(self, number: int) -> None:
        self.admission.remove(number)
        connection = self._accepted.pop(number)
        connection.is_closed = True
        connection.changed.notify()
