"""The scenarios. Each starts a cluster and its programs from one source tree, and returns what it has measured."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from pathlib import Path
from typing import NamedTuple
from unittest import mock

import dlm
from dlm.protocol.restart_limits import MAX_KEPT_PER_SESSION, keep_ms_for
from tests.lab.lock_bench.compare.checkout import CheckoutCluster, library_of
from tests.lab.lock_bench.fleet.cpu_limit import cpu_limit
from tests.lab.lock_bench.fleet.programs import Programs, lock_name
from tests.lab.lock_bench.lockers import WAIT_S
from tests.lab.lock_bench.measuring import wakeups_by_thread
from tests.lab.ring.remote_access import RemoteAccess
from vsync.types.settings import Settings

SETTLE_S = 4.0  #: until new locks are kept, and their clients rest
IDLE_S = 6.0
STALL_S = 5.0
#: By then, a lock that has had no lease since the beginning of an incident is no longer valid.
VERDICT_S = (Settings().timing.lease + Settings().timing.keep) / 1e6 + 1
MILLICORES = 250
LOCAL_PROGRAMS = 20
ANY_NODE, NODE_C = ("abc", "bca", "cab"), ("cab", "cba")  #: the orders in which programs try the nodes
ONLY_P384 = """openssl_conf = init
[init]
ssl_conf = ssl
[ssl]
system_default = tls
[tls]
Groups = P-384
"""


class Result(NamedTuple):
    """One run."""

    cost: float | None = None  #: in the scenario's unit; less is better
    lost: int | None = None  #: locks
    interrupted: int | None = None  #: locks that were suspended or lost
    wakeups: float | None = None  #: of one program, per second


class Scenario(NamedTuple):
    """``run`` takes the source tree and the size, which is the number of locks."""

    size: int
    unit: str
    run: Callable[[Path, int], Result]


def _idle(tree: Path, size: int, are_waiting: bool) -> Result:
    """The cost is the CPU time that one program adds to that of all daemons."""
    with _fleet(CheckoutCluster(tree), ANY_NODE, size) as (cluster, programs), ExitStack() as stack:
        if are_waiting:
            holder = stack.enter_context(closing(dlm.connect(cluster["a"].url)))
            for number in range(size):
                stack.enter_context(holder.acquire(lock_name(number), timeout=WAIT_S, cache=False))
            stack.callback(programs.__exit__)  # first, so that the locks are not granted to the waiters
        cpu_without_programs, _ = _rates(cluster, ())
        programs.wait() if are_waiting else programs.acquire()
        time.sleep(SETTLE_S)
        cpu, woken = _rates(cluster, programs.pids)
        lost = None if are_waiting else programs.count_lost()
        return Result((cpu - cpu_without_programs) / size, lost, wakeups=woken / size)


def _rates(cluster: CheckoutCluster, pids: Sequence[int]) -> tuple[float, float]:
    """Return the daemons' CPU time in µs, and the wake-ups of these processes, both per second."""
    before, cpu, began = {pid: wakeups_by_thread(pid) for pid in pids}, cluster.cpu_us(), time.monotonic()
    time.sleep(IDLE_S)
    cpu, took = cluster.cpu_us() - cpu, time.monotonic() - began
    # Subtract per thread, because the count of a thread that has ended meanwhile is gone.
    woken = sum((wakeups_by_thread(pid) - before[pid]).total() for pid in pids)
    return cpu / took, woken / took


def _result(cost: float | None, programs: Programs) -> Result:
    return Result(cost, programs.count_lost(), programs.count_interrupted())


def _stall(tree: Path, size: int) -> Result:
    """Two of the three daemons stand still."""
    with _holders(CheckoutCluster(tree), ANY_NODE, size) as (cluster, programs):
        cluster.stop("a")
        cluster.stop("b")
        time.sleep(STALL_S)
        cluster.cont("a")
        cluster.cont("b")
        time.sleep(VERDICT_S - STALL_S)
        return _result(None, programs)


def _kill(tree: Path, size: int) -> Result:
    """The daemon of all programs is killed. The others have little CPU time, and handshakes are costly."""
    cluster = CheckoutCluster(tree)
    policy = cluster.folder / "openssl.cnf"
    policy.write_text(ONLY_P384)
    with (
        mock.patch.dict(os.environ, OPENSSL_CONF=str(policy)),
        _holders(cluster, NODE_C, size) as (_, programs),
        cpu_limit([cluster["a"].pid, cluster["b"].pid], MILLICORES),
    ):
        began = time.monotonic()
        cluster.kill("c")
        programs.wait_until_moved_from("c")
        took = time.monotonic() - began
        time.sleep(max(VERDICT_S - took, 0))
        return _result(took, programs)


def _restart(tree: Path, size: int, orders: Sequence[str] = (), local: int = LOCAL_PROGRAMS) -> Result:
    """The cost is the time from SIGTERM until all locks are resumed or lost.

    If there are too many locks for the default keep time, the cluster has the one that ``vsync check`` advises.
    """
    keep_ms = max(Settings().timing.keep // 1000, keep_ms_for(size))
    with _holders(CheckoutCluster(tree, timing={"keep_ms": keep_ms}), orders, size, local) as (cluster, programs):
        _, took = programs.restart(cluster, "c")
        return _result(took, programs)


@contextmanager
def _fleet(
    cluster: CheckoutCluster, orders: Sequence[str], size: int, local: int = 0
) -> Iterator[tuple[CheckoutCluster, Programs]]:
    """Start the cluster and a remote program for each lock. Without ``orders``, ``local`` ones at node c."""
    if orders:
        access = RemoteAccess(cluster)
        urls = [access.url(*orders[number % len(orders)]) for number in range(size)]
    else:
        urls = [cluster["c"].url] * min(local, size)
    programs = Programs(urls, size)
    with cluster, library_of(cluster.tree), programs:
        yield cluster, programs


@contextmanager
def _holders(
    cluster: CheckoutCluster, orders: Sequence[str], size: int, local: int = 0
) -> Iterator[tuple[CheckoutCluster, Programs]]:
    with _fleet(cluster, orders, size, local) as (_, programs):
        programs.acquire()
        time.sleep(SETTLE_S)
        yield cluster, programs


SCENARIOS: Mapping[str, Scenario] = {
    "idle-holders": Scenario(100, "us/s", partial(_idle, are_waiting=False)),
    "idle-waiters": Scenario(100, "us/s", partial(_idle, are_waiting=True)),
    "stall": Scenario(240, "", _stall),
    "kill": Scenario(300, "s", _kill),
    "restart-remote": Scenario(500, "s", partial(_restart, orders=NODE_C)),
    "restart-local": Scenario(20_000, "s", _restart),
    "restart-session": Scenario(MAX_KEPT_PER_SESSION, "s", partial(_restart, local=1)),
}
