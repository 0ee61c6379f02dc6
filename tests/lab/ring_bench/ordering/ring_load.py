"""What the ring can do without sessions and their sockets: a service that loads it from within, in a process for
each node.

A sender keeps ``window`` messages of ``size`` bytes under way: for each of its own that is delivered it submits the
next one.
"""

from __future__ import annotations

import contextlib
import struct
import time
from collections.abc import Iterator, Mapping
from dataclasses import replace
from statistics import median
from typing import TYPE_CHECKING, Any, NamedTuple

from tests.lab.ring_bench.ordering.embedded_ring import configs, joined
from tests.lab.ring_bench.report.rows import Sample, sample
from tests.lab.ring_bench.worker_processes import Handler, Workers
from vsync import ClusterConfig
from vsync.core.core import Core
from vsync.errors import Backpressure
from vsync.helpers.clock import boot_us
from vsync.service import Service
from vsync.testing.local_cluster import free_ports
from vsync.transport.config import TransportConfig

if TYPE_CHECKING:  # workers import this module with the library of another checkout
    from vsync.types.views import Member


WINDOWS = {64: 1024, 1000: 512, 8000: 128}  #: messages under way, by their size
LATENCY_S = 0.2
REQUEST_S = 20.0
WARM_S = 0.15
_HEAD = struct.Struct("!BQ")  # tag, submitted at


class Load(Service):
    """The service. Its requests:

    * ``set`` changes fields of the ring's ``ClusterConfig`` under way
    * ``load {size, window}``
    * ``take {}`` returns what was delivered since the last one, and the CPU time of the process so far
    """

    name = "bench"
    tag = 250

    def __init__(self) -> None:
        self._size = self._window = self._under_way = self._count = 0
        self._spent: list[int] = []  # µs, of own messages

    def deliver(self, origin: Member, position: int, payload: bytes, installing: bool, now: int) -> None:
        self._count += 1
        if origin == self.host.me:
            self._under_way -= 1
            self._spent.append(boot_us() - _HEAD.unpack_from(payload)[1])
            self._submit()

    def request(self, session: int, rid: int, verb: str, args: Mapping[str, Any], now: int) -> None:
        if verb == "set":
            assert isinstance(self.host, Core)
            self.host.engine.config = replace(self.host.engine.config, **args)
            self.host.reply(session, rid, {})
        elif verb == "load":
            self._size, self._window = args["size"], args["window"]
            self.host.reply(session, rid, {})
            self._submit()
        else:
            taken = {"count": self._count, "at": boot_us(), "under_way": self._under_way}
            self.host.reply(session, rid, {**taken, "cpu": time.process_time(), "times": self._spent})
            self._count, self._spent = 0, []

    def leaving(self, now: int) -> None:
        self._window = 0

    def _submit(self) -> None:
        with contextlib.suppress(Backpressure):  # the next delivery will make room
            while self._under_way < self._window:
                self.host.submit(_HEAD.pack(self.tag, boot_us()).ljust(self._size, b"."))
                self._under_way += 1


class Measurement(NamedTuple):
    """The result for one load.

    ``rate``: messages that each node delivered in a second, of all senders. ``times``: µs from submission to own
    delivery, of each message of the first sender. ``cpu_us``: µs of CPU time of all nodes for a message.
    """

    rate: float
    times: list[int]
    cpu_us: float

    @property
    def p50_ms(self) -> float:
        """The median of the times."""
        return median(self.times) / 1000


class Nodes(Workers):
    """A ring of ``count`` processes with an embedded node each."""

    def __init__(self, options: TransportConfig, count: int = 3) -> None:
        super().__init__([(_node, (config, options)) for config in configs(free_ports(count))])

    def set(self, **settings: Any) -> None:
        """Change fields of the ``ClusterConfig`` of all nodes."""
        self.each("set", settings)

    def measure(self, size: int, senders: int, window: int, seconds: float) -> Measurement:
        """Measure under this load. It takes longer if a busy machine delivers nothing meanwhile."""
        loaded = range(senders)
        self.each("load", {"size": size, "window": window}, which=loaded)
        time.sleep(WARM_S)
        before = self.each("take", {})
        after: list[Any] = [{"count": 0}]
        while not after[0]["count"]:
            time.sleep(seconds)
            after = self.each("take", {})
        self.each("load", {"size": size, "window": 0}, which=loaded)
        while any(answer["under_way"] for answer in self.each("take", {}, which=loaded)):
            time.sleep(0.005)
        spent = after[0]["at"] - before[0]["at"]
        cpu = sum(late["cpu"] - early["cpu"] for early, late in zip(before, after, strict=True))
        times = after[0]["times"]
        return Measurement(after[0]["count"] / spent * 1e6, times, cpu * 1e6 / after[0]["count"])

    def latency(self, size: int) -> Sample:
        """Measure from submission to own delivery, one message at a time."""
        measured = self.measure(size, 1, 1, LATENCY_S)
        return sample(measured.times, cpu_us=measured.cpu_us)

    def throughput(self, size: int, seconds: float) -> Sample:
        """Measure messages per second, delivered to all nodes."""
        measured = self.measure(size, 1, WINDOWS.get(size, 16), seconds)
        return Sample(measured.rate, cpu_us=measured.cpu_us)

    def alone(self, size: int, silence_s: float) -> float:
        """Return the µs that a single message takes from submission to own delivery, after this time of silence."""
        self.ask(0, "take", {})
        time.sleep(silence_s)
        self.ask(0, "load", {"size": size, "window": 1})
        self.ask(0, "load", {"size": size, "window": 0})
        times: list[int] = []
        while not times:
            times = self.ask(0, "take", {})["times"]
        return float(times[0])


@contextlib.contextmanager
def _node(config: ClusterConfig, options: TransportConfig) -> Iterator[Handler]:
    """The body of a process: requests to the service."""
    with joined(config, options, [Load()]) as node:
        channel = node.channel()
        yield lambda verb, args: channel.call("bench", verb, args, REQUEST_S)
