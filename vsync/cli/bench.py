"""``vsync bench``: latency and throughput of ordered messages, in a process group with one member."""

from __future__ import annotations

from contextlib import ExitStack

from vsync.cli.options import EXIT_NOT_PRIMARY
from vsync.client.client import connect
from vsync.client.events import View
from vsync.client.group import Group
from vsync.client.membership import Order
from vsync.helpers.text_table import say
from vsync.testing import benchmark
from vsync.testing.benchmark import Figures, Row

NODES = 3  #: of the temporary cluster
BATCH, BATCH_BYTES = 256, 128_000  #: the limits of one step of the throughput
BATCHES = 4  #: in flight
COLUMNS = {
    "nodes": "NODES", "order": "ORDER", "size": "BYTES", "in_flight": "IN FLIGHT", "per_second": "MESSAGES/S",
    "p50_us": "P50, US", "p99_us": "P99, US",
}  # fmt: skip
LEGEND = "One member sends, and waits for its own messages. In safe order, it gets them when all nodes have them."


class _NoQuorumError(Exception):
    """Groups work without quorum, but the figures would not be those of the cluster."""


def run(url: str | None, seconds: float, size: int, as_json: bool) -> int:
    """Measure the cluster at ``url``, or a temporary one, and print the results. Raises ``VsyncError``."""
    benchmark.check_url(url)
    try:
        with benchmark.ending_on_signals(), ExitStack() as stack:
            rows = _measure(url or stack.enter_context(benchmark.own_nodes(NODES))[0], seconds, size)
    except _NoQuorumError:
        say('vsync: the node has no quorum; "vsync status" shows why', err=True)
        return EXIT_NOT_PRIMARY
    benchmark.print_rows(rows, COLUMNS, [LEGEND], temporary=url is None, as_json=as_json)
    return 0


def _measure(url: str, seconds: float, size: int) -> list[Row]:
    data, batch = bytes(size), min(BATCH, BATCH_BYTES // size)
    with connect(url, "vsync bench") as client:
        view = client.status(brief=True)["view"]
        if not (view and view["primary"]):
            raise _NoQuorumError
        # The end of the session ends the membership. Unlike ``leave``, it does not wait for a paused daemon.
        group = client.join(benchmark.unique_name("vsync"), permissions=0o600, timeout=benchmark.PATIENCE_S)
        cases = (
            ("agreed", 1, _latency(group, data, "agreed", seconds)),
            ("safe", 1, _latency(group, data, "safe", seconds)),
            ("agreed", batch * BATCHES, _throughput(group, data, batch, seconds)),
        )
    return [
        {"nodes": len(view["members"]), "order": order, "size": size, "in_flight": in_flight, **figures._asdict()}
        for order, in_flight, figures in cases
    ]


def _latency(group: Group, data: bytes, order: Order, seconds: float) -> Figures:
    return benchmark.measure(lambda: _exchange(group, data, order, 1, 1), seconds)


def _throughput(group: Group, data: bytes, batch: int, seconds: float) -> Figures:
    ahead = batch * (BATCHES - 1)
    _exchange(group, data, "agreed", ahead, 0)
    figures = benchmark.measure(lambda: _exchange(group, data, "agreed", batch, batch), seconds, batch)
    _exchange(group, data, "agreed", 0, ahead)
    return figures


def _exchange(group: Group, data: bytes, order: Order, to_send: int, to_receive: int) -> None:
    for _ in range(to_send):
        group.send(data, order=order, timeout=benchmark.PATIENCE_S)
    for _ in range(to_receive):
        while isinstance(event := group.receive(benchmark.PATIENCE_S), View):
            if not event.primary and not event.transitional:
                raise _NoQuorumError
