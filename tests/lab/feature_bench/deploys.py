"""The rows in which five workers are replaced one after the other. They are times for which shards are unserved."""

from __future__ import annotations

import itertools
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from typing import Any

from tests.lab.feature_bench.callers import WAIT_S
from tests.lab.feature_bench.rates import System, warm_up
from tests.lab.feature_bench.results import ASYNCIO, REMOTE, THREADS, TIME, Line, Options, lines
from tests.lab.feature_bench.servers import Servers, start_servers
from tests.lab.feature_bench.shard_programs import SHARDS, Span, as_kazoo_worker, as_our_worker
from tests.lab.ring_bench.report.rounds import take_turns
from tests.lab.ring_bench.report.rows import Sample
from tests.lab.ring_bench.worker_processes import Workers
from vsync.errors import VsyncError

TOTAL, LONGEST, PARTITIONER = DEPLOYS = "deploy", "deploy-longest", "deploy-partitioner"
KAZOO = "zookeeper"
WORKERS = 5
POLL_S = 0.05  #: between two looks at the workers, which disturb them

_deploy_numbers = itertools.count()


def deploys(options: Options) -> Iterator[Line]:
    """Yield the lines of the selected rows. Raises ``VsyncError``."""
    wanted = [row for row in DEPLOYS if options.wants(row, by_default=False)]
    if not wanted:
        return
    with ExitStack() as stack:
        fleets = dict(_start(stack, options, wanted))
        longest: dict[str, list[Sample]] = {name: [] for name in fleets}

        def turn(name: str) -> Sample:
            gaps = _deploy(fleets[name])
            longest[name].append(Sample(max(gaps) * 1000))
            return Sample(sum(gaps) * 1000 / SHARDS)

        total = take_turns({name: partial(turn, name) for name in fleets}, options.rounds)
    for row in wanted:
        found, rival = longest if row == LONGEST else total, PARTITIONER if row == PARTITIONER else KAZOO
        ours = {name: samples for name, samples in found.items() if name not in (KAZOO, PARTITIONER)}
        yield from lines(row, TIME, ours | ({KAZOO: found[rival]} if rival in found else {}))


def _start(stack: ExitStack, options: Options, rows: Sequence[str]) -> Iterator[tuple[str, Workers]]:
    def fleet(servers: Servers, body: Any, *more: object) -> Workers:
        jobs = [(body, (*arguments, *more)) for _, arguments in servers.jobs]
        return stack.enter_context(servers._replace(jobs=jobs).programs(WORKERS))

    for name in (name for name in options.systems if name in (THREADS, ASYNCIO, REMOTE, KAZOO)):
        servers = start_servers(stack, name, options)
        with servers.programs(options.nodes) as programs:
            warm_up(name, System(programs, servers), options)
        if name != KAZOO:
            yield name, fleet(servers, as_our_worker)
            continue
        if TOTAL in rows or LONGEST in rows:
            yield KAZOO, fleet(servers, as_kazoo_worker, False)
        if PARTITIONER in rows:
            yield PARTITIONER, fleet(servers, as_kazoo_worker, True)


def _deploy(fleet: Workers) -> list[float]:
    """Stop and start each worker, with a wait for the balance after each step. Return the seconds of all gaps."""
    name, everyone = f"deploy{next(_deploy_numbers)}", range(WORKERS)
    for index in everyone:
        fleet.ask(index, "start", name)
        _await_balance(fleet, range(index + 1))
    began = time.monotonic()
    for index in everyone:
        fleet.ask(index, "stop")
        _await_balance(fleet, [other for other in everyone if other != index])
        fleet.ask(index, "start", name)
        _await_balance(fleet, everyone)
    ended = time.monotonic()
    fleet.each("stop")
    return gaps_in([span for spans in fleet.each("take_spans") for span in spans], began, ended)


def _await_balance(fleet: Workers, running: Sequence[int]) -> None:
    limit = time.monotonic() + WAIT_S
    while time.monotonic() < limit:
        time.sleep(POLL_S)
        shares = fleet.each("settled_share", len(running), which=running)
        if all(shares) and sorted(itertools.chain(*shares)) == list(range(SHARDS)):
            return
    raise VsyncError(f"{len(running)} workers have not divided the shards within {WAIT_S:g} s")


def gaps_in(spans: Sequence[Span], began: float, ended: float) -> list[float]:
    """Return the length of each time without an owner. Raises ``VsyncError`` if a shard had two."""
    gaps = []
    for shard in range(SHARDS):
        for one, following in itertools.pairwise(sorted(span for span in spans if span.shard == shard)):
            if following.began < one.ended:
                raise VsyncError(f"shard {shard} had two owners at the same time")
            if began < one.ended < ended:
                gaps.append(following.began - one.ended)
    return gaps
