"""``loss-heavy``: one of four hosts drops 20 % of what it receives. Do the others keep their locks? Is it named?

Each run has a new cluster. Each healthy node holds a lock, and a bystander keeps the ring busy.
"""

from __future__ import annotations

import contextlib
import json
import re
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping
from typing import Any

import dlm
from tests.lab.lock_bench.faults.bystander import Bystander
from tests.lab.lock_bench.faults.lossy_host import HEALTHY, LOSSY, losing
from tests.lab.lock_bench.lockers import WAIT_S
from tests.lab.lock_bench.measuring import Bench
from tests.lab.ring.network_namespaces import NetnsCluster
from tests.lab.ring_bench.report.rows import Row, Sample

HEAVY_LOSS = "loss-heavy"
NODES = 4
PERCENT = 20
RUN_S = 8.0
CASES = ("a healthy node lost a lock", "vsync check names the host")


def heavy_loss(bench: Bench) -> Iterator[Row]:
    """Yield in how many runs each of ``CASES`` came about. Raises ``VsyncError``."""
    rounds, runs = bench.options.rounds, []
    with Bystander() as bystander:
        for number in range(rounds):
            bench.tell(f"{HEAVY_LOSS}: {number + 1} of {rounds}")
            with NetnsCluster(nodes=NODES, prefix="vslheavy", net="10.94", transport=bench.transport) as cluster:
                runs.append(_run(cluster, bystander))
    for case, outcomes in zip(CASES, zip(*runs, strict=True), strict=True):
        own, peers = Sample(sum(outcomes)), {"all runs": Sample(rounds)}
        yield from bench.rows(HEAVY_LOSS, f"{PERCENT} % loss, {case}", own, peers, unit="runs", nodes=NODES)


def _run(cluster: NetnsCluster, bystander: Bystander) -> tuple[bool, bool]:
    """Return whether a healthy node has lost its lock, and whether all of them name the lossy host at the end."""
    healthy = [name for name in cluster.names if name != LOSSY]
    reports = []

    def lose() -> None:
        with losing(cluster.network, PERCENT, [LOSSY]):
            time.sleep(RUN_S)
            reports.extend([_check(cluster[name].url) for name in healthy])

    with contextlib.ExitStack() as stack:
        clients = {
            name: stack.enter_context(contextlib.closing(dlm.connect(cluster[name].url, name="bench")))
            for name in healthy
        }
        locks = [client.acquire(f"held/{name}", timeout=WAIT_S) for name, client in clients.items()]
        bystander.watch(cluster[HEALTHY].url, lose)
        lost = any(held.lost.is_set() for held in locks)
        for held in locks:
            with contextlib.suppress(dlm.LockLost):
                held.release()
    return lost, all(names_host(report, LOSSY) for report in reports)


def _check(url: str) -> Any:
    command = [sys.executable, "-P", "-m", "vsync", "check", "--json", "--url", url]
    return json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=False, timeout=WAIT_S).stdout)


def names_host(report: Mapping[str, Any], name: str) -> bool:
    """True if a warning or worse of ``vsync check --json`` has this name in its cause."""
    causes = (finding["cause"] for finding in report["findings"] if finding["level"] != "ok")
    return any(name in re.findall(r"\w+", cause) for cause in causes)
