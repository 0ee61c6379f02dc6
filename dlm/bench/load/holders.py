"""The rows of the load table about a graceful restart of a node whose programs hold many locks.

The programs use the real library with its defaults, because only their handles show whether a lock was lost.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator

import dlm
from dlm.bench.load.watching import LoadRow, watched
from dlm.bench.lockers import WAIT_S, until
from dlm.bench.measuring import Bench
from vsync.bench.worker_processes import Handler, Workers
from vsync.testing.local_cluster import LocalCluster
from vsync.testing.remote_access import RemoteAccess

__all__ = ["local_holders", "remote_holders"]

#: Each has the default size, and the size with ``--full``.
PROGRAMS = (2, 20)
LOCKS = (2000, 20_000)
REMOTE_HOLDERS = (40, 500)
SCALE = 10  #: Each size is compared with one that is this many times smaller.
POLL_S = 0.1


def local_holders(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows for programs on the host of the restarting node. Raises ``VsyncError``."""
    return _compare_sizes(bench, LOCKS[bench.options.full], remote=False)


def remote_holders(bench: Bench) -> Iterator[LoadRow]:
    """Yield the rows for remote clients with one lock each, which move to other nodes. Raises ``VsyncError``."""
    return _compare_sizes(bench, REMOTE_HOLDERS[bench.options.full], remote=True)


def _compare_sizes(bench: Bench, size: int, remote: bool) -> Iterator[LoadRow]:
    small = _restart(bench, size // SCALE, remote)
    yield small
    for larger in (size // 2, size) if bench.options.full else (size,):
        row = _restart(bench, larger, remote)
        row.note += f"; {row.seconds / small.seconds:.1f} times as long as {small.size}"
        yield row


def _restart(bench: Bench, size: int, remote: bool) -> LoadRow:
    """Measure the time from SIGTERM to node c until each of its locks is resumed or lost."""
    cluster = LocalCluster(settings={"transport": bench.transport})
    urls = [cluster["c"].url]
    if remote:
        access = RemoteAccess(cluster)
        urls = [access.url("c", "a", "b"), access.url("c", "b", "a")]
    count = min(PROGRAMS[bench.options.full], size)
    jobs = [(_hold, (urls[index % len(urls)], range(index, size, count), remote)) for index in range(count)]
    case = "restart: remote holders" if remote else f"restart: locks of {count} programs"
    with watched(cluster) as scene, Workers(jobs) as programs:
        for index in range(count):  # in turn, because a remote client skips a node that is slow to accept it
            programs.ask(index, "acquire")
        with scene.measure(case, size, ring=False, may_lose=True) as row:
            began = time.monotonic()
            cluster.leave("c")
            stop_s = time.monotonic() - began
            cluster.restart("c")
            until(lambda: all(programs.each("is_settled")), "locks are still parked", POLL_S)
        lost = sum(programs.each("count_lost"))
    bystander = f"; bystander: {row.note}" if row.note else ""
    row.note = f"{lost} of {size} locks lost; the stop took {stop_s:.2f} s{bystander}"
    return row


class _Program:
    """Holds locks through the restart. A remote program has a client for each lock."""

    def __init__(self, url: str, numbers: range, remote: bool) -> None:
        self._url, self._numbers, self._remote = url, numbers, remote
        self._handles: list[dlm.Held] = []
        self._unmoved: list[tuple[dlm.Held, object]] = []  #: each with its first session

    def acquire(self) -> None:
        locks = None
        for number in self._numbers:
            if locks is None or self._remote:
                locks = dlm.connect(self._url, name="holder")
            self._handles.append(locks.acquire(f"held/{number}", timeout=WAIT_S))
        places = [(held, held._session) for held in self._handles]
        # A remote client may have skipped node c because it was slow to accept. Such a client never moves.
        self._unmoved = [
            (held, session) for held, session in places if session.channel.welcome["node"]["name"] == "c"
        ]

    def is_settled(self) -> bool:
        """True if every lock has been resumed or is no longer valid."""
        while self._unmoved:
            held, first_session = self._unmoved[-1]
            if held._session is first_session and held.valid:
                return False
            self._unmoved.pop()
        return True

    def count_lost(self) -> int:
        return sum(not held.valid for held in self._handles)


@contextlib.contextmanager
def _hold(url: str, numbers: range, remote: bool) -> Iterator[Handler]:
    """The body of a program's process."""
    program = _Program(url, numbers, remote)
    yield lambda verb: getattr(program, verb)()
