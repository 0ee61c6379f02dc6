"""What ``ring_bench replication`` measures. The clusters are on the loopback."""

from __future__ import annotations

import contextlib
import importlib.util
import os
import time
from collections.abc import Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

from tests.lab.ring_bench.ordering.embedded_ring import configs
from tests.lab.ring_bench.replication.members import as_client, as_node, as_pysyncobj
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.rounds import Measure, contest
from tests.lab.ring_bench.report.rows import Row, Sample, middle, rows_of, sample
from tests.lab.ring_bench.worker_processes import Workers
from vsync.errors import VsyncError
from vsync.testing.local_cluster import LocalCluster, free_ports
from vsync.transport.config import TransportConfig

WHATS = ("dict-writes", "dict-transfer", "dict-snapshot")
NODES = 3
VIAS = ("embedded", "vsyncd")
PEER = "PySyncObj"
SECONDS = 1.5  #: of one measurement
UNDER_WAY = 2000
SIZES = (10_000_000, 100_000_000)  #: of states; the others are compared with the first
STOP_TIMEOUT_S = 10.0  #: Docker's default, the shortest common one
ELECTION_S = 30.0
TRIES = 3  #: of the peer, whose writes fail when it elects another leader under load


def run(options: Options, tell: Tell) -> tuple[Iterable[Row], dict[str, str]]:
    """Return the rows as they are measured, and why the peer is absent."""
    why = "not asked for" if not options.peers else "" if importlib.util.find_spec("pysyncobj") else "not installed"
    return _rows(options, not why, tell), {PEER: why} if why else {}


def _rows(options: Options, with_peer: bool, tell: Tell) -> Iterator[Row]:
    for transport in options.transports:
        if options.wants("dict-writes"):
            yield from _writes(transport, options.rounds, with_peer, tell)
        for via in VIAS if options.wants("dict-transfer") else ():
            yield from _transfers(transport, via, options.rounds, tell)
    if options.wants("dict-snapshot"):
        yield from _snapshots(options.rounds, tell)


@contextlib.contextmanager
def _members(transport: str, via: str) -> Iterator[Workers]:
    with contextlib.ExitStack() as stack:
        if via == "embedded":
            workers = Workers((as_node, (each, TransportConfig(transport))) for each in configs(free_ports(NODES)))
        else:
            cluster = stack.enter_context(LocalCluster(NODES, settings={"transport": transport}))
            workers = Workers((as_client, (node.url,)) for node in cluster.nodes)
        yield stack.enter_context(workers)


def _writes(transport: str, rounds: int, with_peer: bool, tell: Tell) -> Iterator[Row]:
    """One member writes. Each cluster runs alone, as an idle one of PySyncObj wakes a thousand times a second."""
    found: dict[str, list[tuple[Sample, Sample]]] = {}

    def ours(via: str) -> Sample:
        with _members(transport, via) as workers:
            workers.each("join")
            return measured(via, workers, 0)

    def theirs() -> Sample:
        for _ in range(TRIES - 1):
            with contextlib.suppress(VsyncError):
                return try_theirs()
        return try_theirs()

    def try_theirs() -> Sample:
        addresses = [f"127.0.0.1:{port}" for port in free_ports(NODES)]
        with Workers((as_pysyncobj, (own, [a for a in addresses if a != own])) for own in addresses) as workers:
            return measured(PEER, workers, _leader(workers))

    def measured(name: str, workers: Workers, writer: int) -> Sample:
        workers.ask(writer, "single", SECONDS / 5)
        times = workers.ask(writer, "single", SECONDS)
        single = sample(times, value=len(times) / sum(times) * 1e6)
        found.setdefault(name, []).append((single, Sample(workers.ask(writer, "many", SECONDS, UNDER_WAY))))
        return single

    entrants: dict[str, Measure] = {via: partial(ours, via) for via in VIAS}
    contest(entrants | ({PEER: theirs} if with_peer else {}), rounds, lambda text: tell(f"{transport}: {text}"))
    for index, case in enumerate(("one at a time", f"{UNDER_WAY} under way")):
        medians = {name: middle([pair[index] for pair in pairs]) for name, pairs in found.items()}
        for via in VIAS:
            row = _row("dict-writes", case, transport, via, 64, "1/s")
            yield from rows_of(row, medians[via], {PEER: medians[PEER]} if with_peer else {})


def _leader(workers: Workers) -> int:
    """The leader writes fastest."""
    limit = time.monotonic() + ELECTION_S
    while True not in (leads := workers.each("leads")):
        if time.monotonic() > limit:
            raise VsyncError(f"{PEER} has elected no leader within {ELECTION_S:g} s")
        time.sleep(0.05)
    return leads.index(True)


def _transfers(transport: str, via: str, rounds: int, tell: Tell) -> Iterator[Row]:
    """A third member joins while the first one writes."""
    medians: dict[int, dict[tuple[str, str], Sample]] = {}
    for size in SIZES:
        tell(f"{transport}, {via}: a state of {size // 10**6} MB")
        runs = [_transfer(transport, via, size) for _ in range(rounds)]
        medians[size] = {case: middle([Sample(each[case]) for each in runs]) for case in runs[0]}
        medians[size]["view changes", "count"] = Sample(sum(each["view changes", "count"] for each in runs))
        for (case, unit), own in medians[size].items():
            smallest = {f"{SIZES[0] // 10**6} MB": medians[SIZES[0]][case, unit]} if size != SIZES[0] else {}
            yield from rows_of(_row("dict-transfer", case, transport, via, size, unit), own, smallest)


def _transfer(transport: str, via: str, size: int) -> dict[tuple[str, str], float]:
    with _members(transport, via) as workers:
        workers.each("join", which=[0, 1])
        workers.ask(0, "fill", size)
        before = workers.ask(0, "ring")
        workers.ask(0, "begin_writing")
        seconds, memory = workers.ask(2, "join")
        times = workers.ask(0, "end_writing")
        views = _number(workers.ask(0, "ring")) - _number(before)
    return {
        ("time", "s"): seconds, ("memory of the joiner", "MB"): memory / 1e6, ("view changes", "count"): views,
        ("writes meanwhile", "1/s"): len(times) / seconds, ("longest write", "ms"): max(times) / 1000,
    }  # fmt: skip


def _snapshots(rounds: int, tell: Tell) -> Iterator[Row]:
    """The only member closes, and a new process continues from its file."""
    medians: dict[int, dict[tuple[str, str], Sample]] = {}
    for size in SIZES:
        tell(f"a snapshot of {size // 10**6} MB")
        runs = _save_and_load(size, rounds)
        medians[size] = {case: middle([Sample(each[case]) for each in runs]) for case in runs[0]}
        for (case, unit), own in medians[size].items():
            peers = {f"{SIZES[0] // 10**6} MB": medians[SIZES[0]][case, unit]} if size != SIZES[0] else {}
            if case == "time to save":
                peers |= {"plain write": medians[size]["plain write", "s"], "stop timeout": Sample(STOP_TIMEOUT_S)}
            if case != "plain write":
                yield from rows_of(
                    _row("dict-snapshot", case, None, "vsyncd", size, unit) | {"nodes": 1}, own, peers
                )


def _save_and_load(size: int, rounds: int) -> list[dict[tuple[str, str], float]]:
    runs = []
    with LocalCluster(1) as cluster:
        path, job = cluster.folder / "snapshot", (as_client, (cluster.nodes[0].url,))
        with Workers([job]) as workers:
            workers.ask(0, "join", str(path))
            workers.ask(0, "fill", size)
            workers.ask(0, "close")
        for _ in range(rounds):
            with Workers([job]) as workers:
                load_s, load_bytes = workers.ask(0, "join", str(path))
                save_s, save_bytes = workers.ask(0, "close")
            runs.append({
                ("time to save", "s"): save_s, ("memory to save", "MB"): save_bytes / 1e6,
                ("time to load", "s"): load_s, ("memory to load", "MB"): load_bytes / 1e6,
                ("plain write", "s"): _write_plainly(path),
            })  # fmt: skip
    return runs


def _write_plainly(snapshot: Path) -> float:
    """Return the seconds that the disk needs for the same bytes."""
    content, copy = snapshot.read_bytes(), snapshot.with_name("copy")
    began = time.monotonic()
    with copy.open("wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    seconds = time.monotonic() - began
    copy.unlink()
    return seconds


def _number(ring: str) -> int:
    return int(ring.partition(".")[2], 16)


def _row(what: str, case: str, transport: str | None, via: str, size: int, unit: str) -> dict[str, Any]:
    return {
        "what": what, "case": case, "nodes": NODES, "transport": transport, "via": via, "size": size,
        "callers": None, "unit": unit,
    }  # fmt: skip
