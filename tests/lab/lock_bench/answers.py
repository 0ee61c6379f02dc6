"""``answer``: what ``answer = "stable"`` costs, with the random names of ``entities``. Two clusters take turns."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial

from tests.lab.lock_bench.callers import MANY, callers_text, of_daemons
from tests.lab.lock_bench.measuring import Bench
from tests.lab.lock_bench.overview import TURN_S, WARM_S
from tests.lab.lock_bench.pairs import ENTITY
from tests.lab.ring_bench.report.rows import Row

ANSWER = "answer"


def answers(bench: Bench) -> Iterator[Row]:
    """Yield the rows of ``stable`` beside ``delivery``. Raises ``VsyncError``."""
    with ExitStack() as stack:
        bench.tell("the clusters are started")
        clusters = {answer: bench.cluster(stack, answer=answer) for answer in ("stable", "delivery")}
        measures = {
            answer: partial(
                stack.enter_context(of_daemons(daemons, "bench", MANY)).measure, ENTITY, daemons=daemons
            )
            for answer, daemons in clusters.items()
        }
        for measure in measures.values():
            measure(WARM_S)
        for count in (4, MANY):
            entrants = {answer: partial(measure, TURN_S, range(count)) for answer, measure in measures.items()}
            found = bench.contest(callers_text(ANSWER, count), entrants)
            yield from bench.rows(ANSWER, f"{ENTITY}, stable", found.pop("stable"), found, callers=count)
