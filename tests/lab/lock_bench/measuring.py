"""What the measurements of ``lock_bench`` share: clusters, turns, progress, and rows, for one transport."""

from __future__ import annotations

import resource
from collections import Counter
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple

import dlm
from tests.lab.lock_bench.pairs import sent_by
from tests.lab.ring_bench.report.options import Options, Tell
from tests.lab.ring_bench.report.rounds import Measure, contest
from tests.lab.ring_bench.report.rows import Row, Sample, rows_of
from tests.lab.ring_bench.worker_processes import cpu_s
from vsync.errors import VsyncError
from vsync.testing.local_cluster import LocalCluster, LocalNode

SPARE_FILES = 200


class Spent(NamedTuple):
    """The work of some processes, such as the daemons of a cluster."""

    cpu_s: float = 0.0
    messages: int = 0  #: ordered ones
    token_hops: int = 0
    wakeups: int = 0  #: of all threads, including those of ZeroMQ

    def since(self, before: Spent) -> Spent:
        """Return the difference."""
        return Spent._make(now - then for now, then in zip(self, before, strict=True))

    def per_operation(self, count: float) -> dict[str, float]:
        """Return the daemons' fields of a ``Sample``, if this is their work for ``count`` operations."""
        return {
            "daemon_cpu_us": self.cpu_s * 1e6 / count,
            "messages": self.messages / count,
            "token_hops": self.token_hops / count,
            "wakeups": self.wakeups / count,
        }


class Daemons(NamedTuple):
    """The nodes of a cluster, and a client at each of them."""

    nodes: Sequence[LocalNode]
    clients: Sequence[dlm.Client]
    remote_urls: Sequence[str] = ()  #: one for each node, if the callers are remote clients

    @property
    def urls(self) -> list[str]:
        """Where the callers connect to each node."""
        return list(self.remote_urls) or [node.url for node in self.nodes]

    def statuses(self) -> list[dict[str, Any]]:
        """Return what ``vsync status`` would show of each node."""
        return [client._latest_session.channel.call("node", "status", {}) for client in self.clients]

    def spent(self) -> Spent:
        """Return their work so far."""
        messages, token_hops = self._ring_counters()
        cpu, woken = self._kernel_counters()
        return Spent(cpu, messages, token_hops, woken)

    def spent_since(self, before: Spent) -> Spent:
        """Return their work since a call of ``spent``."""
        cpu, woken = self._kernel_counters()  # first, so that the cost of a status is not included
        messages, token_hops = self._ring_counters()
        return Spent(cpu, messages, token_hops, woken).since(before)

    def _ring_counters(self) -> tuple[int, int]:
        statuses = self.statuses()
        token_hops = sum(status["ring"]["counters"].get("orf_token_tx", 0) for status in statuses)
        return sum(map(sent_by, statuses)), token_hops

    def _kernel_counters(self) -> tuple[float, int]:
        return sum(cpu_s(node.pid) for node in self.nodes), sum(wakeups(node.pid) for node in self.nodes)


def allow_files(count: int) -> None:
    """Let this process and its future children open so many more files. Raises ``VsyncError``."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if hard < (needed := count + SPARE_FILES):
        raise VsyncError(f"so many clients need {needed} file descriptors (ulimit -Hn)")
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, needed), hard))


def views_at(cluster: LocalCluster, node: str) -> int:
    """Return how many views a node has installed. Raises ``VsyncError``."""
    if (status := cluster.status(node)) is None:
        raise VsyncError(f"node {node} gives no status")
    return int(status["ring"]["counters"]["operational_entered"])


def wakeups(pid: int) -> int:
    """Return how often the present threads of a process have slept."""
    return sum(wakeups_by_thread(pid).values())


def wakeups_by_thread(pid: int) -> Counter[str]:
    """Return how often each present thread of a process has slept, by its id."""
    counts: Counter[str] = Counter()
    for thread in Path(f"/proc/{pid}/task").iterdir():
        with suppress(OSError):  # the thread has ended
            lines = (thread / "status").read_text().splitlines()
            counts[thread.name] = sum(
                int(line.split()[1]) for line in lines if line.startswith("voluntary_ctxt_switches")
            )
    return counts


@dataclass(frozen=True, slots=True)
class Bench:
    """A run with one transport. ``report`` is called with the progress."""

    transport: str
    options: Options
    report: Tell

    def tell(self, text: str) -> None:
        """Report progress."""
        self.report(f"{self.transport}: {text}")

    def cluster(self, stack: ExitStack, nodes: int = 3, answer: str = "stable") -> Daemons:
        """Start a cluster and connect to each node; ``stack`` ends both."""
        cluster = stack.enter_context(LocalCluster(nodes, settings={"transport": self.transport}, answer=answer))
        return Daemons(
            cluster.nodes, [stack.enter_context(closing(dlm.connect(node.url))) for node in cluster.nodes]
        )

    def contest(
        self, title: str, entrants: Mapping[str, Measure], most_rounds: int | None = None
    ) -> dict[str, Sample]:
        """Measure ``entrants`` in turn, and return the median of each."""
        rounds = min(self.options.rounds, most_rounds or self.options.rounds)
        return contest(entrants, rounds, lambda text: self.tell(f"{title}: {text}"))

    def rows(
        self,
        what: str,
        case: str,
        own: Sample,
        peers: Mapping[str, Sample],
        *,
        unit: str = "1/s",
        nodes: int = 3,
        via: str = "vsyncd",
        size: int | None = None,
        callers: int | None = None,
    ) -> list[Row]:
        """Return the rows of one case, one for each peer."""
        described = {"what": what, "case": case, "nodes": nodes, "transport": self.transport, "via": via}
        return rows_of({**described, "size": size, "callers": callers, "unit": unit}, own, peers)
