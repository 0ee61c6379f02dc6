"""Runs a number of seeds in a simulator: half of them always the same, and half fresh ones.

Which ones were run stands at the end of pytest's output (``tests/conftest.py``), also when all went well. A failure
is a bug, never run again for luck; its message is the command that replays it.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence

import pytest

from tests.lab.ring.simulator.options import draw
from tests.lab.ring.simulator.run import run
from tests.lab.ring.tools.seeds import STUCK, Plugins, Sum, hunt
from tests.lab.ring.trace import story

__all__ = ["SEEDS", "run_seeds"]

SEEDS = "seeds"  #: name of the property of a test's report that says what was run


def run_seeds(
    count: int,
    fresh_seed: int,
    prog: str,
    plugins: Plugins,
    nodes: Sequence[int],
    record: Callable[[str, object], None],
    *,
    jobs: int = 1,
) -> None:
    """Run ``count`` fixed and as many fresh seeds in turn, and fail at the first broken property.

    ``nodes``: how many, by seed. ``record``: pytest's ``record_property``.
    """
    fresh = 1_000 + fresh_seed
    seeds = [seed for number in range(count) for seed in (1 + number, fresh + number)]
    total = hunt(seeds, nodes, plugins, jobs=min(jobs, os.cpu_count() or 1))
    record(SEEDS, f"{prog}: seeds 1 to {count} and {fresh} to {fresh + count - 1}; {_verdict(total)}")
    for seed in total.failed:
        _fail(seed, nodes[seed % len(nodes)], prog, plugins, total)


def _verdict(total: Sum) -> str:
    return f"BROKEN: {total.failed}" if total.failed else "no violation"


def _fail(seed: int, nodes: int, prog: str, plugins: Plugins, total: Sum) -> None:
    again = f"again: python -m {prog} --seed {seed} --nodes {nodes}"
    if total.rules[seed] == STUCK:
        pytest.fail(f"seed {seed} does not end\n{again}")
    result = run(draw(seed, nodes), plugins(seed))
    print("\n".join(story(result.trace, nodes)))
    pytest.fail(f"{result.violation or 'broken in another process only: ' + total.rules[seed]}\n{again}")
