"""A process whose work takes time. It takes its inputs in the order of ``vsync.runtime.loop``.

The outputs of an input leave immediately, and the process is busy afterwards. That is no fault for the checkers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any

from vsync.core.outputs import Push, Reply

if TYPE_CHECKING:
    from tests.lab.ring.simulator.host import SimNode


Input = Callable[[int], None]  #: takes the time

#: CPU time in µs. A lock with its release costs its own node ``PAIR_US``, and each other node one message.
INPUT_US, REQUEST_US, MESSAGE_US, REPLY_US = 5, 20, 35, 15
PAIR_US = 2 * (INPUT_US + REQUEST_US) + MESSAGE_US + REPLY_US
KIB_US = 1  #: to encode the bytes in a reply or a push, and to copy them into a socket
TURN_US = 5_000  #: for the requests of clients, and again for those that have waited in the core
PERIOD_US = 100_000  #: of a quota


@dataclass(frozen=True, slots=True)
class CpuOptions:
    """How slow a process is."""

    factor: int = 1  #: multiplies all costs
    share: float = 0.1  #: of a core
    has_quota: bool = False  #: it runs at full speed until it has used its share of a period, as with CFS


class SlowCpu:
    """The event loop of one process. ``run`` gives the core an input, and ``fire`` calls it if that is due."""

    def __init__(
        self, node: SimNode, options: CpuOptions, run: Callable[[Input], None], fire: Callable[[], None]
    ) -> None:
        self._node, self.options, self._run, self._fire = node, options, run, fire
        self._scheduler = node.cluster.scheduler
        self._frames: deque[Input] = deque()
        self._unread: dict[int, dict[int, deque[Input]]] = {}  # by user and session, the next ones first
        self._steps: Iterator[None] | None = None  # unless it sleeps
        self._cost = 0  # of the present step
        self._period_ends = node.clock() % PERIOD_US
        self._quota = 0  # what is left of it
        for service in node.services:
            vars(service).update(
                request=self._costing(REQUEST_US, service.request),
                deliver=self._costing(MESSAGE_US, service.deliver),
            )

    def _costing(self, micros: int, method: Callable[..., None]) -> Callable[..., None]:
        def call(*args: Any) -> None:
            self._cost += micros
            method(*args)

        return call

    def count(self, outputs: list[Any]) -> None:
        """The core has handled an input."""
        self._cost += INPUT_US + sum(_cost_of(each.data) for each in outputs if isinstance(each, Reply | Push))

    def add(self, work: Input, session: int | None = None) -> None:
        """Queue an input of a session, or else one of the ring."""
        if session is None:
            self._frames.append(work)
        else:
            user = self._node.core.sessions[session].uid if session in self._node.core.sessions else 0
            user = next((each for each, sessions in self._unread.items() if session in sessions), user)
            self._unread.setdefault(user, {}).setdefault(session, deque()).append(work)
        self.wake()

    def wake(self) -> None:
        """Begin a turn, unless the process is busy."""
        if self._steps is None:
            self._steps = self._turns()
            self._scheduler.after(0, self._go_on)

    def _go_on(self) -> None:
        node = self._node
        if node.cpu is not self or self._steps is None:
            return
        if node.paused:
            node.when_running(self._go_on)
            return
        for _ in self._steps:
            if self._cost:
                cost, self._cost = self._cost * self.options.factor, 0
                self._scheduler.at(self._end_of(cost), self._go_on)
                return
        self._steps = None

    def _end_of(self, cost: int) -> int:
        """Return when the process has had this CPU time."""
        options, at = self.options, self._scheduler.now
        if not options.has_quota:
            return at + int(cost / options.share)
        while cost:
            if at >= self._period_ends:
                self._period_ends = at + PERIOD_US - (at - self._period_ends) % PERIOD_US
                self._quota = int(PERIOD_US * options.share)
            used = min(cost, self._quota, self._period_ends - at)
            cost, self._quota = cost - used, self._quota - used
            at = at + used if self._quota else self._period_ends
        return at

    def _turns(self) -> Iterator[None]:
        core, clock = self._node.core, self._scheduler
        while True:
            for _ in range(len(self._frames)):
                self._run(self._frames.popleft())
                yield
            end = clock.now + TURN_US
            while clock.now < end and core.admission.is_due():
                self._run(core.admit)
                yield
            end = clock.now + TURN_US
            while clock.now < end and (reader := self._next_reader()):
                self._run(self._read(*reader))
                yield
            self._fire()
            yield
            core.release_sessions()
            deadline = core.next_deadline()
            is_due = deadline is not None and deadline <= self._node.clock()
            if not (is_due or self._frames or self._next_reader()):
                self._fire()  # only sets the timer
                return

    def _next_reader(self) -> tuple[int, int] | None:
        held = self._node.core.under_way.held
        return next(((user, each) for user, own in self._unread.items() for each in own if each not in held), None)

    def _read(self, user: int, session: int) -> Input:
        """Remove the first input of a session. It and its user go to the end of the line."""
        sessions = self._unread.pop(user)
        inputs = sessions.pop(session)
        if len(inputs) > 1:
            sessions[session] = inputs
        if sessions:
            self._unread[user] = sessions
        return inputs.popleft()


def _cost_of(data: Any) -> int:
    """Return the µs for a reply or a push with this data."""
    values = data.values() if isinstance(data, dict) else (data,)
    return REPLY_US + KIB_US * (sum(len(each) for each in values if isinstance(each, bytes)) // 1024)
