"""The lower bound for everything that crosses a network: one datagram to another process and back."""

from __future__ import annotations

import contextlib
import socket
import threading
from collections.abc import Iterator

from tests.lab.ring_bench.opened import Opened
from tests.lab.ring_bench.report.rows import Sample, sample
from tests.lab.ring_bench.worker_processes import Handler, Workers
from vsync.errors import VsyncError
from vsync.helpers.clock import boot_us

ONE_BY_ONE = "bare hops, one by one"  #: the name of ``BareHop.rate`` as a peer

BIGGEST = 60_000
PATIENCE_S = 10.0


class BareHop(Opened):
    """Two processes over the loopback. ``with`` starts and ends the other one."""

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)

    def latency(self, size: int, count: int) -> Sample:
        """Return µs from one process to the other: half of a round trip."""
        data = bytes(min(size, BIGGEST))
        times = []
        for _ in range(count):
            began = boot_us()
            self._socket.send(data)
            self._socket.recv(BIGGEST)
            times.append((boot_us() - began) / 2)
        return sample(times)

    def rate(self, size: int, count: int) -> Sample:
        """Return how many of them fit into a second, one after the other."""
        return Sample(1e6 / self.latency(size, count).value)

    def _open(self, stack: contextlib.ExitStack) -> None:
        stack.enter_context(self._socket)
        other = stack.enter_context(Workers([(_echo, ())]))
        self._socket.connect(("127.0.0.1", other.ask(0)))
        self._socket.settimeout(PATIENCE_S)
        try:
            self.latency(1, 10)
        except TimeoutError:
            raise VsyncError("no datagram comes back over the loopback") from None


@contextlib.contextmanager
def _echo() -> Iterator[Handler]:
    """The body of the other process: report its port, and send back what comes there."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as listener:
        listener.bind(("127.0.0.1", 0))
        threading.Thread(target=_send_back, args=(listener,), daemon=True).start()
        yield lambda: listener.getsockname()[1]


def _send_back(listener: socket.socket) -> None:
    with contextlib.suppress(OSError):  # at the end
        while True:
            data, address = listener.recvfrom(BIGGEST)
            listener.sendto(data, address)
