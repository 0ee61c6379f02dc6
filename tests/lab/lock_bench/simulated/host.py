"""One host of a ``Lab``: a production core with the lock service, a disk, and a CPU of its own."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Any

from dlm.node.service import DlmService
from dlm.table.copies.surviving_state import StateSummary
from vsync.core.core import Core, CoreOutput, Reply
from vsync.ring.outputs import LogEvent, Persist, Send, SendOnce
from vsync.transport.bundles import Outgoing, by_receiver
from vsync.types.views import ClusterConfig

if TYPE_CHECKING:
    from tests.lab.lock_bench.simulated.lab import Lab


LOCAL_US = 20  #: the way between a program and its node
PACKET_US = 15  #: CPU time outside the core for each input and each packet that is sent, if CPU time counts
PACKET_BYTES = 1400
FIRST_RING = 1000  #: of a node without a state record


class Host:
    """It takes one input at a time. Inputs wait while it computes or writes to its disk."""

    def __init__(self, lab: Lab, config: ClusterConfig) -> None:
        self.id = config.node
        self.up = False
        self.views = 0  #: that it has installed
        self.view_at = 0  #: when it installed the last one
        self.awaited: dict[tuple[int, int], Callable[[Reply], None]] = {}  #: by session and request
        self._lab = lab
        self._clock = lab.clock
        self._config = config
        self._incarnation = 0
        self._record: bytes | None = None
        self._inputs: deque[tuple[Callable[..., None], tuple[Any, ...]]] = deque()
        self._busy_until = 0
        self._wakes_at: int | None = None

    def start(self) -> None:
        """Start a process with the state record that is on the disk."""
        self._incarnation += 1
        self.locks = DlmService(self._config)
        first_ring = 0 if self._record else FIRST_RING
        self.core = Core(self._config, self._incarnation, (self.locks,), self._record, first_ring)
        self.up, self._wakes_at = True, None
        self.give(self.core.start)

    def kill(self) -> None:
        """End the process at once."""
        self.up = False
        self._inputs.clear()

    def receive(self, packet: list[bytes]) -> None:
        """Take the frames of a packet."""
        for frame in packet:
            self.give(self.core.receive, frame)

    def give(self, method: Callable[..., None], *arguments: Any) -> None:
        """Call a method of the core when it is free, with the time as the last argument."""
        if self.up:
            self._inputs.append((method, arguments))
            if len(self._inputs) == 1:
                self._work()

    def _work(self) -> None:
        while self._inputs:
            if self._busy_until > self._clock.now:
                self._clock.at(self._busy_until, self._work)
                return
            self._step(*self._inputs.popleft())

    def _step(self, method: Callable[..., None], arguments: tuple[Any, ...]) -> None:
        lab, now = self._lab, self._clock.now
        if lab.counts_cpu and lab.last_host is not self:
            lab.last_host = self
            StateSummary.decode.cache_clear()  # real nodes do not share what they have decoded
        began = time.thread_time_ns() if lab.counts_cpu else 0
        method(*arguments, now)
        outputs, deadline = self.core.take_outputs(), self.core.next_deadline()
        self._busy_until = now + ((time.thread_time_ns() - began) // 1000 + PACKET_US if lab.counts_cpu else 0)
        self._carry_out(outputs)
        if deadline is not None and (self._wakes_at is None or max(deadline, now) < self._wakes_at):
            self._wakes_at = max(deadline, now)
            self._clock.at(self._wakes_at, self._wake, self._wakes_at)

    def _wake(self, planned: int) -> None:
        if planned == self._wakes_at:
            self._wakes_at = None
            self.give(self.core.fire)

    def _carry_out(self, outputs: list[CoreOutput]) -> None:
        outgoing: list[tuple[tuple[int, ...], bytes]] = []
        for output in outputs:
            if isinstance(output, Send):
                outgoing.append((output.to, output.frame))
                continue
            self._send(outgoing)
            outgoing.clear()
            if isinstance(output, Reply):
                self._clock.at(self._busy_until + LOCAL_US, self.awaited.pop((output.session, output.rid)), output)
            elif isinstance(output, SendOnce):
                self._send([((output.node,), output.frame)])
            elif isinstance(output, Persist):
                self._record = output.record
                self._busy_until += self._lab.write_us
            elif isinstance(output, LogEvent) and output.name == "view_installed":
                self.views, self.view_at = self.views + 1, self._busy_until
        self._send(outgoing)

    def _send(self, outgoing: Outgoing) -> None:
        """Send frames in bundles where the transports do."""
        bundles = by_receiver(outgoing, PACKET_BYTES) if len(outgoing) > 1 else None
        packets = bundles.items() if bundles else [(node, [frame]) for to, frame in outgoing for node in to]
        for node, packet in packets:
            self._busy_until += PACKET_US * self._lab.counts_cpu
            self._lab.carry(self.id, node, packet, self._busy_until)
