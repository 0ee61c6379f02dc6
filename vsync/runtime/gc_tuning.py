"""Keep garbage collection pauses short.

A full collection takes seconds with 500,000 locks, and the ring's thread would stand still. Objects that survive
one collection are therefore never scanned again (``gc.freeze``). What a node replaces in great numbers is not part
of reference cycles, and goes without the collector.
"""

from __future__ import annotations

import gc
from collections.abc import Mapping

OLDEST = 2  #: generation: what a full collection looks at, beside all that is younger
THRESHOLDS = 700, 5, 2  #: new objects, then collections of one generation before one of the next: 10000 objects


def spare_survivors() -> None:
    """Scan each object of this process in at most one full collection, of which each takes a few ms.

    This concerns the whole process, so it is for programs that are nothing but a node. Idempotent.
    """
    if _after not in gc.callbacks:
        gc.callbacks.append(_after)
        gc.set_threshold(*THRESHOLDS)
        gc.collect()
        gc.collect()  # the next is due after a quarter of what the last one looked at: now of nearly nothing


def _after(phase: str, info: Mapping[str, int]) -> None:
    if phase == "stop" and info["generation"] == OLDEST:
        gc.freeze()
