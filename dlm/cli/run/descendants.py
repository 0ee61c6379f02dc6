"""Finds and signals all processes that descend from one, whatever their process group or session."""

from __future__ import annotations

import contextlib
import ctypes
import os
import signal
from collections import defaultdict

from dlm.cli.run.processes import Process, all_processes

GUARD_NAME = b"job-guard"  #: what ``ps`` shows for the guard of a ``dlm run``
_PR_SET_CHILD_SUBREAPER = 36


def adopt_orphans() -> None:
    """Make this process the parent of each descendant whose own parent ends. So none can leave the tree."""
    ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)


def descendants(root: int, since: int = 0) -> list[Process]:
    """Return the living ones, parents first. Children of ``root`` that began before ``since`` do not count."""
    children = defaultdict(list)
    for each in all_processes():
        children[each.parent].append(each)
    found = [each for each in children.pop(root, ()) if each.began >= since]
    for each in found:
        found.extend(children.pop(each.pid, ()))
    return [each for each in found if each.alive]


def kill_descendants(root: int, since: int = 0) -> bool:
    """Send SIGKILL to the ``descendants``. Return whether there were any: they may have forked meanwhile.

    The guard of an inner ``dlm run`` is spared while others live, as it keeps the inner lock for them.
    """
    found = descendants(root, since)
    for each in [each for each in found if each.name != GUARD_NAME] or found:
        send(each.pid, signal.SIGKILL)
    return bool(found)


def send(pid: int, number: int) -> None:
    """Send a signal to a process, as far as that exists and it is permitted."""
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.kill(pid, number)
