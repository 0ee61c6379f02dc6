"""A soak without faults, in which sessions, names, states and counters come and go. No process may grow.

The daemons have their default settings, so their buffers and caches must fill in the first half of the run.
"""

from __future__ import annotations

import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from itertools import groupby
from pathlib import Path

from tests.lab.locks.soak.growth import SHORTEST_S, Sample, measure, trends
from tests.lab.locks.soak.plan import SAMPLES, append
from tests.lab.locks.soak.run import REPORT_S, SAMPLE_S, STUCK_S
from tests.lab.ring.remote_access import RemoteAccess
from vsync.testing.local_cluster import ClusterError, LocalCluster, die_with_parent


class _Program:
    """A process that makes ``rounds``."""

    def __init__(self, folder: Path, label: str, library: str, url: str) -> None:
        self.label, self._log, self._output = label, folder / f"{label}.log", folder / f"{label}.rounds"
        self.rounds, self._progress_at = 0, time.monotonic()
        command = [sys.executable, "-P", "-m", "tests.lab.locks.soak.rounds", library, url, label]
        with self._log.open("wb") as log, self._output.open("wb") as output:
            self.process = subprocess.Popen(
                command, stdin=subprocess.PIPE, stdout=output, stderr=log, preexec_fn=die_with_parent()
            )

    def check(self) -> None:
        """Raise ``ClusterError`` if it has exited or hangs."""
        if (rounds := self._output.read_bytes().count(b"\n")) > self.rounds:
            self.rounds, self._progress_at = rounds, time.monotonic()
        if self.process.poll() is not None or time.monotonic() > self._progress_at + STUCK_S:
            raise self._failure()

    def finish(self) -> None:
        """Let it complete its round and exit. Raises ``ClusterError``."""
        with suppress(subprocess.TimeoutExpired):
            self.process.communicate(timeout=STUCK_S)
        if self.process.returncode != 0:
            raise self._failure()

    def kill(self) -> None:
        """Kill it, unless it has exited."""
        with self.process:
            self.process.kill()

    def _failure(self) -> ClusterError:
        return ClusterError(f"the program {self.label} has failed or hangs: see {self._log}")


def run(folder: Path, nodes: int, seconds: float) -> list[Sample]:
    """Return the samples of all daemons and programs. Raises ``ClusterError``."""
    cluster = LocalCluster(nodes, folder=folder)
    remote, (first, second, *_, last) = RemoteAccess(cluster), cluster.nodes
    places = (
        ("local", "threads", first.url),
        ("remote", "threads", remote.url(second.name)),
        ("aio", "tasks", last.url),
    )
    with cluster, ExitStack() as stack:
        programs = []
        for place in places:
            programs.append(_Program(folder, *place))
            stack.callback(programs[-1].kill)
        samples = _watch(cluster, programs, seconds)
        for program in programs:
            program.finish()
    return samples


def _watch(cluster: LocalCluster, programs: list[_Program], seconds: float) -> list[Sample]:
    pids = {f"node {node.name}": node.pid for node in cluster.nodes}
    pids |= {program.label: program.process.pid for program in programs}
    samples: list[Sample] = []
    began, next_report = time.monotonic(), REPORT_S
    while (elapsed := time.monotonic() - began) < seconds:
        for program in programs:
            program.check()
        if cluster.running != cluster.names:
            raise ClusterError(f"a daemon has exited: see the logs in {cluster.folder}")
        latest = [measure(elapsed, name, pid) for name, pid in pids.items()]
        samples += latest
        for sample in latest:
            append(cluster.folder / SAMPLES, sample)
        if elapsed >= min(next_report, seconds - SAMPLE_S):
            next_report += REPORT_S
            sizes = ", ".join(f"{each.process} {each.memory / 1024:.1f}" for each in latest)
            print(f"{elapsed:5.0f} s  {sum(each.rounds for each in programs)} rounds; MiB: {sizes}", flush=True)
        time.sleep(SAMPLE_S)
    return samples


def judge(samples: list[Sample]) -> bool:
    """Print the verdict, and return whether it is good."""
    sizes = trends(samples)
    for process, own in groupby(sizes, lambda trend: trend.process):
        print(f"{process:12} {', '.join(map(str, own))}")
    if growing := [f"{trend.process}: {trend}" for trend in sizes if trend.grows]:
        print(f"BROKEN: growth of {'; '.join(growing)}")
    else:
        print(
            f"good: no error, {'nothing grows' if sizes else f'growth is not judged in less than {SHORTEST_S} s'}"
        )
    return not growing
