"""Programs that hold locks or wait for them, one process each.

They use the real library with its defaults, because only their handles show whether a lock was lost. Starting
hundreds of interpreters would take minutes, so one worker imports the library and forks the programs.
"""

from __future__ import annotations

import contextlib
import gc
import multiprocessing
import threading
import time
from collections.abc import Iterator, Sequence
from typing import Any

import dlm
from tests.lab.lock_bench.lockers import WAIT_S, until
from tests.lab.lock_bench.measuring import allow_files
from tests.lab.ring_bench.opened import Opened
from tests.lab.ring_bench.worker_processes import Handler, Workers
from vsync.testing.local_cluster import LocalCluster, die_with_parent

FILES_PER_PROGRAM = 4
POLL_S = 0.1
SUSPENDED = "locks are still suspended"
AT_ONCE = 2  #: programs that connect together. A client skips a node that is slow to accept it


def lock_name(number: int) -> str:
    """Return the name of the lock with this number."""
    return f"held/{number}"


class Programs(Opened):
    """A program for each of ``urls``. They share the ``locks`` names equally. Raises ``VsyncError``.

    Create this before the cluster starts, so that the daemons inherit a sufficient limit on open files.
    """

    def __init__(self, urls: Sequence[str], locks: int) -> None:
        self._urls, self._locks = urls, locks
        self.pids: list[int] = []
        allow_files(FILES_PER_PROGRAM * len(urls))

    def acquire(self) -> None:
        """Connect, and acquire all locks."""
        self._in_turn("acquire")

    def wait(self) -> None:
        """Connect, and begin to wait for the first lock of each program. Another client must hold these locks."""
        self._in_turn("wait")

    def wait_until_moved_from(self, *nodes: str) -> None:
        """Return when each lock that was acquired at these nodes has been resumed, or is no longer valid."""
        until(lambda: self._parent.ask(0, "have_moved_from", nodes), "locks are still parked", POLL_S)

    def restart(self, cluster: LocalCluster, *nodes: str) -> tuple[float, float]:
        """Restart nodes gracefully. Return the seconds until they have stopped, and until the locks have moved."""
        began = time.monotonic()
        cluster.leave_together(nodes)
        stop_s = time.monotonic() - began
        for node in nodes:
            cluster.restart(node)
        self.wait_until_moved_from(*nodes)
        return stop_s, time.monotonic() - began

    def count_interrupted(self) -> int:
        """Return the number of locks that have not been valid all the time. A leader would have lost those."""
        return sum(self._parent.ask(0, "each", "count_interrupted", range(len(self._urls))))

    def count_lost(self) -> int:
        """Wait until no lock is suspended, and return the number of those that are lost."""
        until(lambda: not any(self._parent.ask(0, "each", "is_suspended", range(len(self._urls)))), SUSPENDED, 1)
        return sum(self._parent.ask(0, "each", "count_lost", range(len(self._urls))))

    def _in_turn(self, verb: str) -> None:
        everyone = range(len(self._urls))
        for first in everyone[::AT_ONCE]:
            self._parent.ask(0, "each", verb, everyone[first : first + AT_ONCE])

    def _open(self, stack: contextlib.ExitStack) -> None:
        self._parent = stack.enter_context(Workers([(_fork_programs, (self._urls, self._locks))]))
        self.pids = self._parent.ask(0, "pids")


class _Parent:
    """Passes commands on to the programs."""

    def __init__(self, programs: Workers) -> None:
        self._programs = programs
        self._unmoved = list(range(len(programs.pids)))

    def pids(self) -> list[int]:
        return self._programs.pids

    def each(self, verb: str, which: Sequence[int]) -> list[Any]:
        return self._programs.each(verb, which=which)

    def have_moved_from(self, nodes: Sequence[str]) -> bool:
        """Ask only until one program says no, because waking all of them would disturb the measurement."""
        while self._unmoved and self._programs.ask(self._unmoved[-1], "has_moved_from", nodes):
            self._unmoved.pop()
        return not self._unmoved


@contextlib.contextmanager
def _fork_programs(urls: Sequence[str], locks: int) -> Iterator[Handler]:
    """The body of the programs' parent."""
    import vsync.ipc.remote.channel  # noqa: F401 - once for all programs

    multiprocessing.current_process().daemon = False  # otherwise it may have no children
    gc.freeze()  # the children then copy few pages
    guard = die_with_parent()
    jobs = [(_run_program, (url, range(index, locks, len(urls)), guard)) for index, url in enumerate(urls)]
    with Workers(jobs, start_method="fork") as programs:
        parent = _Parent(programs)
        yield lambda verb, *arguments: getattr(parent, verb)(*arguments)


class _Program:
    def __init__(self, url: str, numbers: range) -> None:
        self._url, self._numbers = url, numbers
        self._handles: list[dlm.Held] = []
        self._unmoved: list[dlm.Held] = []
        self._reported: set[int] = set()  #: the ids of the handles that a thread has found invalid

    def acquire(self) -> None:
        locks = dlm.connect(self._url, name="holder")
        self._handles = [locks.acquire(lock_name(n), timeout=WAIT_S) for n in self._numbers]
        if len(self._handles) == 1:  # with many locks, the threads would only add to the cost
            threading.Thread(target=self._watch, args=self._handles, daemon=True).start()
        self._unmoved, self._first_session = list(self._handles), self._handles[0]._session

    def wait(self) -> None:
        locks = dlm.connect(self._url, name="waiter")
        threading.Thread(target=locks.acquire, args=(lock_name(self._numbers[0]),), daemon=True).start()

    def has_moved_from(self, nodes: Sequence[str]) -> bool:
        if self._first_session.channel.welcome["node"]["name"] not in nodes:
            return True
        while self._unmoved and not (self._unmoved[-1]._session is self._first_session and self._unmoved[-1].valid):
            self._unmoved.pop()
        return not self._unmoved

    def count_interrupted(self) -> int:
        def was_interrupted(held: dlm.Held) -> bool:
            note = held._session.registered.get(held._serial)
            return note is None or bool(held._loss_now() or note.lapse) or id(held) in self._reported

        return sum(map(was_interrupted, self._handles))

    # These two make no look, because a valid one would erase ``lapse``.

    def is_suspended(self) -> bool:
        return any(held._loss_now() == "lease" for held in self._handles)

    def count_lost(self) -> int:
        return sum(held.released or held._loss_now() is not None for held in self._handles)

    def _watch(self, held: dlm.Held) -> None:
        """``on_lost`` would give the lock up at a suspension."""
        if held.wait_lost(None):
            self._reported.add(id(held))


@contextlib.contextmanager
def _run_program(url: str, numbers: range, guard: Handler) -> Iterator[Handler]:
    """The body of a program's process."""
    guard()
    program = _Program(url, numbers)
    yield lambda verb, *arguments: getattr(program, verb)(*arguments)
