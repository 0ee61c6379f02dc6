"""What an uncontended lock costs the three daemons together, with all their threads.

The load is one caller on random names, with a timeout. Counts depend on the machine much less than times do. But
the daemons also work when they are idle, and that weighs more at a low rate, so the test needs an idle machine.
"""

import shutil
import signal
import subprocess
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import pytest

import dlm
from tests.lab.lock_bench.measuring import Daemons
from tests.lab.lock_bench.pairs import ENTITY, WAYS
from tests.timers import LiveCluster
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.alone]

LIMITS = {"wake-ups": 5, "system calls": 20, "token hops": 0.1}
WARM_UP_LOCKS = 200
LOCKS = 1000


def repeat(pair, count):
    for _ in range(count):
        pair()


def is_traced(pid):
    threads = Path(f"/proc/{pid}/task").iterdir()
    return not any("\nTracerPid:\t0\n" in (thread / "status").read_text() for thread in threads)


@contextmanager
def tracing(pids, summary):
    """Count the system calls of all threads of these processes during the block, and write them to ``summary``."""
    options = ["--quiet=all", "--follow-forks", "--summary-only", "--summary-columns=calls,name"]
    with subprocess.Popen(["strace", *options, f"--output={summary}", *(f"--attach={p}" for p in pids)]) as strace:
        try:
            until(lambda: strace.poll() is not None or all(map(is_traced, pids)), "strace to attach")
            if strace.returncode is not None:
                pytest.skip("strace cannot attach to the daemons")
            yield
        finally:
            strace.send_signal(signal.SIGINT)


@pytest.mark.skipif(not shutil.which("strace"), reason="strace is not installed")
@pytest.mark.parametrize("node", ["a", "b"], ids=["at the representative", "at another node"])
def test_a_lock_needs_few_wakeups_system_calls_and_token_hops(node, tmp_path):
    with LiveCluster(3) as cluster, ExitStack() as stack:
        daemons = Daemons(
            cluster.nodes, [stack.enter_context(closing(dlm.connect(each.url))) for each in cluster.nodes]
        )
        pair = WAYS[ENTITY](stack.enter_context(closing(dlm.connect(cluster[node].url))), "caller")
        repeat(pair, WARM_UP_LOCKS)

        before = daemons.spent()
        repeat(pair, LOCKS)
        spent = daemons.spent_since(before)

        # This needs its own run, because every stop for the tracer counts as a wake-up.
        with tracing([each.pid for each in cluster.nodes], tmp_path / "summary"):
            repeat(pair, LOCKS)

    summary = (tmp_path / "summary").read_text()
    total, label = summary.splitlines()[-1].split()
    assert label == "total"
    totals = {"wake-ups": spent.wakeups, "system calls": int(total), "token hops": spent.token_hops}
    costs = {name: count / LOCKS for name, count in totals.items()}
    assert spent.messages > LOCKS / 2, "the locks must go through the ring"
    assert min(costs["wake-ups"], costs["system calls"]) >= 1, "the counters must work"
    assert all(costs[name] <= limit for name, limit in LIMITS.items()), f"{costs}\n{summary}"
