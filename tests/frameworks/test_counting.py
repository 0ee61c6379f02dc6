"""Eight workers count under one lock, whatever happens to them and their daemons.

The workers leave the last numbers until each kind of fault has happened, however fast the machine is.
"""

import itertools
import os
import signal
import time
from collections import Counter
from pathlib import Path

import pytest

from tests.effort import effort
from tests.frameworks import counting
from tests.frameworks.pages import lines, needs
from tests.timers import LiveCluster
from tests.waiting import until

pytestmark = [pytest.mark.long, pytest.mark.live, pytest.mark.timing, pytest.mark.timeout(600)]

TOTAL = effort(1_500, 10_000)
PERIOD_S = 5
#: The team whose daemon is restarted, the signal that ends it, and the team of which a holder is killed.
ROUNDS = [(0, signal.SIGKILL, 1), (1, signal.SIGTERM, 0)]
EVENTS = {"kill -9", "fork", "time limit", "loss", "lock after a loss", "daemon SIGKILL", "daemon SIGTERM"}
#: A node that starts grants nothing for a lease. That would be half of each period. After a crash, a single node
#: would wait for the keep time too, so only the larger cluster has one.
SHORT = {
    "token_ms": 300,
    "token_retransmit_ms": 70,
    "hold_ms": 50,
    "consensus_ms": 120,
    "join_ms": 20,
    "lease_ms": 800,
    "keep_ms": 0,
}


@pytest.fixture
def cluster(nodes):
    with LiveCluster(nodes, timing=SHORT if nodes == 1 else None) as cluster:
        yield cluster


def events():
    seen = Counter(lines("events"))
    assert set(seen) <= EVENTS, "\n".join(set(seen) - EVENTS).replace("\\n", "\n")
    return seen


def counted():
    return os.path.getsize("numbers") // len(counting.LINE % 0)


def order(what, team):
    """Wait until a holder of that team has taken the order.

    So the test hangs if a lock was left behind, where the next restart would have freed it unnoticed.
    """
    path = Path(f"{what}-{team}")
    path.touch()
    until(lambda: not path.exists(), f"a holder of team {team}")


def make_faults(cluster, daemons, total):
    for team, number, other in itertools.cycle(ROUNDS):
        due = time.monotonic() + PERIOD_S
        cluster.wait_view(cluster.names)
        order("die", other)
        if number == signal.SIGKILL and not events()["lock after a loss"]:  # an orderly restart keeps the lock
            order("stay", team)
        cluster.kill(daemons[team].name, number)
        cluster.restart(daemons[team].name)
        counting.note(f"daemon {number.name}")
        if set(events()) == EVENTS:
            os.truncate("goal", total)
        let_count(due, total)
        if counted() >= total:
            return


def let_count(due, total):
    """Wait for a fifth of the numbers, too: a busy machine would else do nothing but restart daemons."""
    least = min(counted() + total // 5, os.path.getsize("goal"))
    until(lambda: counted() >= least, "more numbers")
    until(lambda: counted() >= total or time.monotonic() > due, "the next round")


@pytest.mark.parametrize(
    ("kind", "nodes", "total"),
    [*((kind, 1, TOTAL) for kind in ("threads", "prefork", "celery", "asyncio")), ("prefork", 3, 1_000)],
)
def test_no_number_is_missing_or_there_twice(kind, total, cluster, programs, request):
    broker = []
    if kind == "celery":
        needs("celery")
        broker = [request.getfixturevalue("redis_port")]
    Path("numbers").touch()
    Path("goal").write_bytes(bytes(total * 9 // 10))
    daemons = cluster.nodes[0], cluster.nodes[-1]
    for team, daemon in enumerate(daemons):
        programs.start("env", f"VSYNC_URL={daemon.url}", "python", counting.__file__, kind, team, *broker)
    make_faults(cluster, daemons, total)
    assert [int(line) for line in lines("numbers")] == list(range(1, total + 1))
    print(dict(events()))
    assert set(events()) == EVENTS
