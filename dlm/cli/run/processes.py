"""What /proc says of the processes of this host, and how to signal all descendants of one."""

from __future__ import annotations

import contextlib
import ctypes
import os
import select
import signal
from collections import defaultdict
from collections.abc import Iterable
from typing import NamedTuple


class Process(NamedTuple):
    """One process. A zombie is not ``alive``. ``began`` tells it from a later one with the same ``pid``."""

    pid: int
    alive: bool
    parent: int
    group: int
    began: int
    name: bytes


def process(pid: int) -> Process | None:
    """Return the process; ``None`` if there is none, or it cannot be seen."""
    try:
        with open(f"/proc/{pid}/stat", "rb") as stat:
            head, _, rest = stat.read().rpartition(b")")  # its name is any bytes
    except OSError:
        return None
    if not (fields := rest.split()):
        return None
    alive = fields[0] not in b"ZX" or int(fields[17]) > 1  # other threads can outlive the first one
    return Process(pid, alive, int(fields[1]), int(fields[2]), int(fields[19]), head.partition(b"(")[2])


def all_processes() -> list[Process]:
    """Return all that can be seen."""
    return [found for name in os.listdir("/proc") if name.isdigit() and (found := process(int(name)))]


def has_open(pid: int, target: str) -> bool:
    """True if the process is seen to have a descriptor of ``target``, such as ``socket:[4711]``."""
    with contextlib.suppress(OSError):
        for name in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(OSError):  # it has just been closed
                if os.readlink(f"/proc/{pid}/fd/{name}") == target:
                    return True
    return False


def inherited_descriptors() -> set[int]:
    """Return the descriptors that the caller has passed to this process. Python's own are not inheritable."""
    found = set()
    for each in map(int, os.listdir("/proc/self/fd")):
        with contextlib.suppress(OSError):  # the one that listdir used is closed
            if os.get_inheritable(each):
                found.add(each)
    return found


def ready_descriptors(descriptors: Iterable[int], seconds: float | None, event: int = select.POLLIN) -> list[int]:
    """Wait as ``select`` does, which refuses descriptors above 1023."""
    poll = select.poll()
    for each in descriptors:
        poll.register(each, event)
    return [each for each, _ in poll.poll(None if seconds is None else 1000 * max(seconds, 0))]


def close_all_but(*kept: int) -> None:
    """Close the other descriptors of this process: the reader of a pipe waits until nobody has it open."""
    for each in map(int, os.listdir("/proc/self/fd")):
        if each not in kept:
            with contextlib.suppress(OSError):  # the one that listdir used is closed
                os.close(each)


def reserve_standard_descriptors() -> None:
    """Fill those of 0, 1 and 2 that are closed, so that no socket becomes a command's input or output.

    A command does not inherit what is opened here, so it finds them closed.
    """
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= 2:
        pass
    os.close(descriptor)


# -- descendants -----------------------------------------------------------------------------------------------
# Finds and signals all processes that descend from one, whatever their process group or session.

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
