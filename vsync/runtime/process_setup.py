"""What a process sets for itself that is nothing but a node: ``vsyncd``, and the child of
``vsync.Node(process=True)``.
"""

from __future__ import annotations

import resource
import signal

from vsync.runtime.gc_tuning import spare_survivors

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
