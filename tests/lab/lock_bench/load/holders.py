"""The rows of the load table about a graceful restart of a node whose programs hold many locks."""

from __future__ import annotations

from collections.abc import Iterator

from tests.lab.lock_bench.fleet.programs import Programs
from tests.lab.lock_bench.load.watching import LoadRow, watched
from tests.lab.lock_bench.measuring import Bench
from tests.lab.ring.remote_access import RemoteAccess
from vsync.testing.local_cluster import LocalCluster

#: Each has the default size, and the size with ``--full``.
PROGRAMS = (2, 20)
LOCKS = (2000, 20_000)
REMOTE_HOLDERS = (40, 500)
SCALE = 10  #: Each size is compared with one that is this many times smaller.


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
    if remote:
        access = RemoteAccess(cluster)
        urls = [access.url("c", *("ab", "ba")[number % 2]) for number in range(size)]
    else:
        urls = [cluster["c"].url] * min(PROGRAMS[bench.options.full], size)
    case = "restart: remote holders" if remote else f"restart: locks of {len(urls)} programs"
    programs = Programs(urls, size)
    with watched(cluster) as scene, programs:
        programs.acquire()
        with scene.measure(case, size, ring=False, may_lose=True) as row:
            stop_s, _ = programs.restart(cluster, "c")
        lost, interrupted = programs.count_lost(), programs.count_interrupted()
    bystander = f"; bystander: {row.note}" if row.note else ""
    row.note = (
        f"{lost} of {size} locks lost; the stop took {stop_s:.2f} s; {interrupted} were interrupted{bystander}"
    )
    return row
