"""The simulated rows of ``lock_bench``, and what measures them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from tests.lab.lock_bench.simulated import fences, loss, round_trips, views
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.rows import Row

SIMULATED = "simulated"  #: all parts
PARTS: dict[str, Callable[[Options, Tell], Iterator[Row]]] = {
    loss.WHAT: loss.rows,
    round_trips.WHAT: round_trips.rows,
    **{what: partial(views.rows, what) for what in views.CASES},
    fences.WHAT: fences.rows,
}
SIMULATED_WHATS = (SIMULATED, *PARTS)


def simulated(options: Options, tell: Tell) -> Iterator[Row]:
    """Yield the rows that are wanted. Raises ``VsyncError``."""
    for what, part in PARTS.items():
        if options.wants(SIMULATED, what):
            yield from part(options, tell)
