"""Work at the exit of a child of ``multiprocessing``, which skips ``atexit``."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable
from functools import cache

from vsync.helpers.cpython import call_after_joining_threads


def call_at_exit_of_child(function: Callable[[], object]) -> None:
    """If this process is such a child, let it call ``function`` once at its exit."""
    _register(function, os.getpid())


@cache
def _register(function: Callable[[], object], pid: int) -> None:
    util = sys.modules.get("multiprocessing.util")
    if util is not None and hasattr(util, "Finalize") and util.process.parent_process() is not None:
        util.Finalize(None, _after_target, (function,), exitpriority=0)


def _after_target(function: Callable[[], object]) -> None:
    """The target of the child has returned. Its threads may continue, and still need their locks and replicas."""
    others = [thread for thread in threading.enumerate() if thread is not threading.current_thread()]
    if False not in [thread.daemon for thread in others] or not call_after_joining_threads(function):
        function()
