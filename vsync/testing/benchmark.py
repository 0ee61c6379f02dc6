"""What ``vsync bench`` and ``dlm bench`` share: their own nodes, the timed loop, signals, and the output."""

from __future__ import annotations

import os
import platform
import secrets
import signal
import tempfile
import time
from bisect import bisect_left
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from itertools import accumulate
from typing import Any, NamedTuple

import click

from vsync.helpers.json_output import json_text
from vsync.helpers.text_table import say, show_all
from vsync.testing.local_cluster import LocalCluster

PATIENCE_S = 15.0  #: for any one operation. The first lock of a new cluster waits for the grace period.
WARM_UP = 20  #: steps that are not counted

Row = dict[str, Any]


class Figures(NamedTuple):
    """The result of one measurement. The percentiles are those of single operations, so batches have none."""

    operations: int
    per_second: int
    p50_us: int | None
    p99_us: int | None


def measure(step: Callable[[], object], seconds: float, batch: int = 1) -> Figures:
    """Warm up, then repeat ``step`` for ``seconds``. One step makes ``batch`` operations."""
    limit = time.perf_counter() + seconds
    for _ in range(WARM_UP):
        step()
        if time.perf_counter() >= limit:
            break
    times: Counter[int] = Counter()  # steps by their length in µs; a list would grow with every step
    began = last = time.perf_counter()
    while last - began < seconds:
        step()
        now = time.perf_counter()
        times[round((now - last) * 1e6)] += 1
        last = now
    lengths, count = sorted(times), times.total()
    ranks = list(accumulate(times[length] for length in lengths))
    p50, p99 = (lengths[bisect_left(ranks, count * share)] for share in (0.5, 0.99))
    percentiles = (p50, p99) if batch == 1 else (None, None)
    return Figures(count * batch, round(count * batch / (last - began)), *percentiles)


def unique_name(program: str) -> str:
    """Return a name for locks or groups that no other program or run uses."""
    return f"{program}-bench/{secrets.token_hex(16)}"


def check_url(url: str | None) -> None:
    """Refuse an empty ``--url``, for which the clients would use ``$VSYNC_URL``."""
    if url is not None and not url.strip():
        raise click.BadParameter("it is empty; omit it to measure temporary nodes", param_hint="--url")


@contextmanager
def own_nodes(count: int) -> Iterator[list[str]]:
    """Run a temporary cluster, and give the URLs of its nodes. Raises ``VsyncError``."""
    say(f"Starting {count} temporary nodes on this machine. To measure your own cluster, pass --url.", err=True)
    with ExitStack() as stack:
        try:
            folder = stack.enter_context(tempfile.TemporaryDirectory(prefix="vsync-"))
            cluster = stack.enter_context(closing(LocalCluster(count, folder=folder)))
            stack.enter_context(cluster)  # It is closed twice, because a signal can interrupt the first attempt.
        except OSError as error:
            raise click.ClickException(f"cannot start the nodes: {error}") from error
        yield [node.url for node in cluster.nodes]


@contextmanager
def ending_on_signals() -> Iterator[None]:
    """Turn the first signal into an exception, and ignore further ones, so that the block can clean up."""
    numbers = [n for n in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP) if signal.getsignal(n) != signal.SIG_IGN]

    def end(number: int, frame: object) -> None:
        for each in numbers:
            signal.signal(each, lambda *_: None)
        raise KeyboardInterrupt if number == signal.SIGINT else SystemExit(128 + number)

    with ExitStack() as stack:
        for number in numbers:
            stack.callback(signal.signal, number, signal.signal(number, end))
        yield


def print_rows(
    rows: Sequence[Row], columns: Mapping[str, str], notes: Sequence[str], *, temporary: bool, as_json: bool
) -> None:
    """Print the results. ``columns`` has the titles of the table by the keys of the rows."""
    cpus, python = os.cpu_count(), platform.python_version()
    if as_json:
        head = {"temporary_nodes": temporary, "cpus": cpus, "python": python}
        click.echo(json_text({**head, "results": rows, "notes": notes}, indent=2))
        return
    show_all(list(columns.values()), [[row[key] for key in columns] for row in rows])
    for note in notes:
        say(note)
    if temporary:
        say(f"The nodes and the client shared this machine: {cpus} CPUs, Python {python}.")
