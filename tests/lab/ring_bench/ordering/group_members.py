"""Programs that measure a ring as its users do: members of one group, a process each. The first of them sends.

They are either clients of three ``vsyncd``, or programs with an embedded node. All iterate over the group and look
at each message, its sender and its position.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any

from tests.lab.ring_bench.opened import Opened
from tests.lab.ring_bench.ordering.embedded_ring import configs, joined
from tests.lab.ring_bench.ordering.ring_load import WINDOWS
from tests.lab.ring_bench.report.rows import Sample, sample
from tests.lab.ring_bench.worker_processes import Handler, Job, Workers, cpu_s
from vsync import ClusterConfig
from vsync.client import client
from vsync.client.events import Message
from vsync.client.group import Group
from vsync.errors import Backpressure, NotConnected
from vsync.helpers.clock import boot_us
from vsync.testing.local_cluster import LocalCluster, free_ports
from vsync.transport.config import TransportConfig

GROUP = "bench"
COUNT = 400  #: messages whose latency is measured
START_S = 0.3


class Members(Opened):
    """See the module. ``with`` starts and ends them, and the daemons that they are clients of, if any."""

    def __init__(self, jobs: Sequence[Job], daemons: LocalCluster | None = None) -> None:
        self._workers = Workers(jobs)
        self._daemons = daemons

    def latency(self, size: int, order: str = "agreed") -> Sample:
        """Measure from submission to own delivery, one message at a time."""
        return sample(self._workers.ask(0, "latency", size, COUNT, order))

    def alone(self, size: int, silence_s: float) -> float:
        """Return the same for one message after this time of silence, in µs."""
        time.sleep(silence_s)
        return float(self._workers.ask(0, "latency", size, 1, "agreed")[0])

    def throughput(self, size: int, seconds: float, order: str = "agreed") -> Sample:
        """Measure messages per second, delivered to all members."""
        before = self._cpu_s()
        count, spent = self._workers.ask(0, "throughput", size, seconds, order)
        cpu_us = (self._cpu_s() - before) / count * 1e6
        return Sample(count / spent, cpu_us=cpu_us)

    def _cpu_s(self) -> float:
        daemons = self._daemons.nodes if self._daemons is not None else ()
        return self._workers.cpu_s() + sum(cpu_s(node.pid) for node in daemons)

    def _open(self, stack: contextlib.ExitStack) -> None:
        if self._daemons is not None:
            stack.enter_context(self._daemons)
        stack.enter_context(self._workers)


class ClientMembers(Members):
    """Clients of ``vsyncd``."""

    def __init__(self, transport: str, *, nodes: int = 3) -> None:
        cluster = LocalCluster(nodes, settings={"transport": transport})
        super().__init__(client_jobs([node.url for node in cluster.nodes]), cluster)


def client_jobs(urls: Sequence[str]) -> list[Job]:
    """Return the jobs of one member at each of these daemons."""
    return [(_as_client, (url, number, len(urls))) for number, url in enumerate(urls)]


class EmbeddedMembers(Members):
    """Programs with an embedded node."""

    def __init__(self, options: TransportConfig, nodes: int = 3) -> None:
        super().__init__([(_as_node, (config, options)) for config in configs(free_ports(nodes))])


# -- in the processes


@contextlib.contextmanager
def _as_client(url: str, number: int, count: int) -> Iterator[Handler]:
    with client.connect(url, "bench") as session:
        yield _member(session.join(GROUP), number, count)


@contextlib.contextmanager
def _as_node(config: ClusterConfig, options: TransportConfig) -> Iterator[Handler]:
    with joined(config, options, []) as node:
        yield _member(node.join(GROUP), config.node - 1, len(config.peers))


def _member(group: Group, number: int, count: int) -> Handler:
    """Return the handler of one member when all ``count`` members are there. The first one sends; the others
    receive.
    """
    while group.view is None or len(group.view.members) < count:
        next(group)
    if number:
        threading.Thread(target=_receive, args=(group,), daemon=True).start()
    tasks = {"latency": _latency, "throughput": _throughput}
    return lambda what, *how: tasks[what](group, *how)


def _receive(group: Group) -> None:
    """Do what a user's program does: look at each message."""
    count = 0
    with contextlib.suppress(NotConnected):
        for event in group:
            if isinstance(event, Message) and event.sender and event.seq:
                count += len(event.data)


def _latency(group: Group, size: int, count: int, order: Any) -> list[int]:
    times = []
    data = bytes(size)
    for _ in range(count):
        began = boot_us()
        group.send(data, order=order)
        while not isinstance(next(group), Message):
            pass
        times.append(boot_us() - began)
    return times


def _throughput(group: Group, size: int, seconds: float, order: Any) -> tuple[int, float]:
    """Keep a number of messages under way, and count those after the start."""
    data, window = bytes(size), WINDOWS.get(size, max(16, 1_000_000 // size))
    began = boot_us()
    counted_from, until = began + int(START_S * 1e6), began + int((START_S + seconds) * 1e6)
    under_way = count = first = now = 0
    while now < until or not count:
        with contextlib.suppress(Backpressure):  # what comes back makes room
            while under_way < window:
                group.send(data, order=order)
                under_way += 1
        came = sum(isinstance(next(group), Message) for _ in range(max(1, window // 8)))
        under_way -= came
        now = boot_us()
        if first:
            count += came
        elif now >= counted_from:
            first = now
    while under_way:
        under_way -= isinstance(next(group), Message)
    return count, (now - first) / 1e6
