"""``sim-fences``: how fast random entities use up the fencing tokens of a view."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random

from dlm.table.copies.table_copy import NUMBERS_LIMIT
from tests.lab.lock_bench.pairs import ENTITIES
from tests.lab.lock_bench.simulated.lab import MS, Lab, S
from tests.lab.lock_bench.simulated.program import Grant, Program
from tests.lab.lock_bench.simulated.rows import simulated_rows
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.rows import Row, Sample
from vsync.errors import VsyncError

WHAT = "sim-fences"
NODES = 3
DELAY = 500
RATE = 2000  #: pairs a second
WARM = 5 * S  #: names spread over the nodes meanwhile
SPAN = S  #: for each round


def rows(options: Options, tell: Tell) -> Iterator[Row]:
    """Yield the tokens of a pair, and the hours after which they force a view. Raises ``VsyncError``."""
    lab, chance = Lab(NODES, DELAY), Random(0)
    grants: list[Grant] = []
    programs = [Program(lab, host, grants) for host in lab.hosts]

    def ask() -> None:
        chance.choice(programs).pair(b"entity-%d" % chance.randrange(ENTITIES), hold=chance.randrange(MS))
        lab.clock.after(S // RATE, ask)

    ask()
    tell(f"{WHAT}: names spread over the nodes")
    lab.run(WARM)
    host = lab.hosts[0]
    views, first = host.views, host.locks.table.last_fence
    grants.clear()
    for number in range(options.rounds):
        tell(f"{WHAT}: {number + 1} of {options.rounds}")
        lab.run(SPAN)
    if host.views != views:
        raise VsyncError(f"{WHAT}: a view change has restarted the count of fencing tokens; use fewer rounds")
    tokens = (host.locks.table.last_fence - first) / len(grants)
    hours = NUMBERS_LIMIT / tokens / RATE / 3600
    yield from simulated_rows(WHAT, "used by a pair", NODES, "tokens", Sample(tokens))
    yield from simulated_rows(WHAT, f"between forced views, {RATE} pairs/s", NODES, "h", Sample(hours))
