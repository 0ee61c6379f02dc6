"""Seeds of the simulator for process groups."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import Random
from unittest.mock import patch

from tests.lab.outcome import Outcome
from tests.lab.ring.groups.divisions import Divisions
from tests.lab.ring.groups.workload import GroupPlugin
from tests.lab.ring.simulator.options import LinkOptions, Options, draw
from tests.lab.ring.simulator.plugin import Plugin
from tests.lab.ring.simulator.run import run
from tests.lab.ring.trace import story
from vsync.ring.ordering import token_hold

ACTIONS = 200  #: in one run; a quarter of them beside bursts


def options(seed: int) -> Options:
    """Every third seed has the faults of the simulator. The others have only partitions and ``Divisions``."""
    rng = Random(f"groups/options/{seed}")
    drawn = draw(seed, rng.choice((3, 3, 3, 4, 5)))
    if seed % 3:
        hop = drawn.timing.token // 100
        links = LinkOptions(hop // 4, hop, loss=rng.choice((0, 0, 0.02)), cut_in_flight=True)
        chaos = 12 * drawn.timing.token
        return Options(seed, drawn.nodes, chaos, drawn.timing, links=links, send_interval=chaos // 4)
    chaos = rng.choice((4, 6, 8)) * drawn.timing.token
    return replace(
        drawn, chaos=chaos, send_interval=chaos // 15, chat=0.0, group_interval=0, partition=drawn.partition or 1,
        upgrade=drawn.upgrade and chaos // (2 * drawn.nodes),
    )  # fmt: skip


def run_seed(seed: int, trace: Callable[[str], None] | None = None) -> Outcome:
    """Run one seed. ``trace`` gets the timeline."""
    chosen, has_divisions = options(seed), seed % 3 > 0
    interval = chosen.chaos // (ACTIONS // 4 if has_divisions else ACTIONS)
    groups = GroupPlugin(seed, interval, overflows=seed % 10 == 5)
    drivers: list[Plugin] = [Divisions(seed, [groups.burst])] if has_divisions else []
    # This workload seldom reaches the true threshold.
    with patch.object(token_hold, "SERIES", 1 if seed % 5 == 4 else token_hold.SERIES):
        result = run(chosen, (groups, *drivers), None if trace else 1)
    if trace:
        trace("\n".join(story(result.trace, chosen.nodes, 10**9)))
    return result.outcome()._replace(met=groups.met)
