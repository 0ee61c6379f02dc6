"""What a process sets for itself that is nothing but a node: ``vsyncd``, and the child of
``vsync.Node(process=True)``.
"""

from __future__ import annotations

import gc
import resource
import signal
from collections.abc import Mapping

#: Enough for all clients, which take two each. Not more: programs that inherit the limit, fence agents among them,
#: may close every number below it.
DESCRIPTORS = 16_384


def set_up_process() -> None:
    """Set garbage collection, signals and limits. Called by the main thread."""
    spare_survivors()
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # ignored, fence agents would have no exit codes
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft < min(hard, DESCRIPTORS):
        resource.setrlimit(resource.RLIMIT_NOFILE, (min(hard, DESCRIPTORS), hard))


# -- gc tuning -------------------------------------------------------------------------------------------------
# Keep garbage collection pauses short.
#
# A full collection takes seconds with 500,000 locks, and the ring's thread would stand still. Objects that survive
# one collection are therefore never scanned again (``gc.freeze``). What a node replaces in great numbers is not
# part of reference cycles, and goes without the collector.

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
