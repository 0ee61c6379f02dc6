"""``python -m tests.lab.lock_bench.many_workers``: the command line, the table and the verdict."""

from __future__ import annotations

import json
from collections.abc import Iterator, Sequence

import click

from tests.lab.lock_bench.compare.checkout import OWN_TREE, CheckoutCluster
from tests.lab.lock_bench.many_workers.programs import as_host
from tests.lab.lock_bench.many_workers.steps import IDLE, JOIN, LEAVE, RESTART, Cost, Trial
from tests.lab.ring_bench.program import run_program, tell
from tests.lab.ring_bench.worker_processes import Workers
from vsync.helpers.text_table import show_all
from vsync.types.timing import Timing

COLUMNS = [field.upper().replace("_", " ") for field in Cost._fields]
SLACK = 2  #: by which the pushes and rows for each worker may grow; quadratic work gives 4 with the default sizes


@click.command(context_settings={"show_default": True})
@click.option(
    "--workers", "sizes", multiple=True, type=click.IntRange(4, 1900), default=(125, 500),
    help="The number of workers. Can be repeated; the daemons restart only under the largest.",
)  # fmt: skip
@click.option("--shards", type=click.IntRange(1, 1024), default=1024, help="The number of shards.")
@click.option("--processes", type=click.IntRange(1, 100), default=4, help="Over which the workers are spread.")
@click.option("--routing/--no-routing", default=True, help="Each worker also watches the owners of all shards.")
@click.option(
    "--keep", "keep_s", type=click.IntRange(10, 60), default=Timing().keep // 10**6,
    help="The keep time in seconds, which is half of max_pause. A busy machine needs a longer one.",
)  # fmt: skip
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def trial(sizes: Sequence[int], shards: int, processes: int, routing: bool, keep_s: int, as_json: bool) -> int:
    """Measure what many workers cost. The exit code is 1 if a promise of the shards is broken."""
    costs: list[Cost] = []
    try:
        for size in sorted(sizes):
            with CheckoutCluster(OWN_TREE, timing={"keep_ms": keep_s * 1000}) as cluster:
                job = as_host, ([node.url for node in cluster.nodes], shards, routing)
                with Workers([job] * processes) as hosts:
                    for cost in Trial(cluster, hosts, size, shards).run(keep_s, size == max(sizes)):
                        costs.append(cost)
                        tell(f"{size} workers, {cost.step}: {cost.seconds:.1f} s")
    finally:  # an error does not discard the finished steps
        if as_json:
            print(json.dumps([cost._asdict() for cost in costs]))
        elif costs:
            show_all(COLUMNS, [_cells(cost) for cost in costs])
    for fault in (faults := list(faults_in(costs))):
        tell(fault)
    return 1 if faults else 0


def faults_in(costs: Sequence[Cost]) -> Iterator[str]:
    """Yield the broken promises. Times are not judged, because they depend on the machine."""
    for cost in costs:
        where = f"{cost.workers} workers, {cost.step}"
        if cost.step == IDLE and (cost.messages or cost.pushes):
            yield f"{where}: {cost.messages} ordered messages and {cost.pushes} pushes"
        if cost.step in (IDLE, RESTART) and cost.lost:
            yield f"{where}: {cost.lost} shards or registrations were lost"
        base = next(each for each in costs if each.step == cost.step)
        limit = SLACK * cost.workers / base.workers
        if cost.step in (JOIN, LEAVE) and (cost.pushes > limit * base.pushes or cost.rows > limit * base.rows):
            yield f"{where}: the pushes grow faster than the number of workers"


def _cells(cost: Cost) -> list[str]:
    rounded = cost._replace(seconds=round(cost.seconds, 1))
    rounded = rounded._replace(daemons_ms=round(cost.daemons_ms), clients_ms=round(cost.clients_ms))
    return ["-" if cell is None else str(cell) for cell in rounded]


def main(argv: Sequence[str] | None = None) -> int:
    """Run the program and return its exit code."""
    return run_program(trial, "tests.lab.lock_bench.many_workers", argv)


if __name__ == "__main__":
    raise SystemExit(main())
