"""One soak: a storm with many clients, which watches for stuck waiters and measures its processes."""

from __future__ import annotations

import math
import signal
import subprocess
import sys
import time
from collections.abc import Iterable
from pathlib import Path

import dlm
from tests.lab.locks.calls import What
from tests.lab.locks.soak.board import Board
from tests.lab.locks.soak.faults import KINDS, SoakFaults
from tests.lab.locks.soak.growth import Sample, measure
from tests.lab.locks.soak.loads import kind_of
from tests.lab.locks.soak.plan import PROBLEMS, SAMPLES, SUMMARY, SoakPlan, append, rows
from tests.lab.locks.storm.run import Storm, StormError
from vsync.helpers.clock import boot_us
from vsync.testing.local_cluster import start_child

BETWEEN_S = (5.0, 20.0)  #: from the begin of one fault to that of the next, if the cluster has recovered by then
STUCK_S = 120.0  #: a client is stuck if it waits for so long in a cluster without a fault
UNSERVED_PACES = 15  #: the next fault waits for a client that had only failures for so many of its pauses
SAMPLE_S = 2.0
REPORT_S = 60.0
#: Buffers of the default size would take much of the run to fill, which looks like growth.
SMALL_BUFFERS = "[daemon]\nrecorder_mb = 1\nhistory = 200\n"


class Soak(Storm):
    """``with`` starts the cluster and its clients; then come ``blow`` and ``end``. ``verdict.judge_folder`` judges
    what they leave in the folder.
    """

    _faults: SoakFaults

    def __init__(self, plan: SoakPlan, folder: Path) -> None:
        super().__init__(plan, folder)
        plan.save(folder)
        for node in self.cluster.nodes:
            node.config.write_text(node.config.read_text().replace("[daemon]\n", SMALL_BUFFERS))
        self.stuck_s = STUCK_S + 2 * plan.pace
        self._faults = SoakFaults(self, self._chance)
        self._board = Board(folder, plan.clients)
        self._began = time.monotonic()
        self._next_sample, self._next_report = math.inf, REPORT_S

    def blow(self, seconds: float = math.inf, rounds: float = math.inf) -> None:
        """Cause faults until ``seconds`` have passed or ``rounds`` were served. Raises ``VsyncError``."""
        self._began, self._next_sample = time.monotonic(), 0.0
        series = self._faults.series()
        while self._seconds < seconds and sum(self._board.rounds) < rounds:
            due = min(self._seconds + self._chance.uniform(*BETWEEN_S), seconds)
            self.strike(next(series))
            self.pause(due - self._seconds)

    def strike(self, fault: str) -> None:
        """Cause a fault, repair it, and wait until the cluster has recovered."""
        self.counts[fault] += 1
        self.note(What.TROUBLE, reason=fault)
        KINDS[fault](self._faults)
        self.heal()

    def heal(self) -> None:
        """Repair everything, and wait for the end of each round that has begun. The next fault could free a stuck
        waiter and so hide it.
        """
        self._faults.mend()
        self.cluster.wait_view(self.cluster.names, timeout_s=STUCK_S)
        self._wait_for_clients(boot_us() - int(UNSERVED_PACES * self.plan.pace * 1e6), "after a fault")
        self.note(What.CALM)

    def wait_progress(self, nodes: Iterable[str] | None, when: str) -> None:
        """Wait until every client was served in a round that it began after this call."""
        self._wait_for_clients(boot_us(), when)

    def end(self) -> None:
        """Check that every client is served, end the clients, and check that no lock is left."""
        seconds = self._seconds
        self.wait_progress(None, "at the end")
        self._next_sample = math.inf
        self._end_clients()
        self._clients.clear()
        append(self.folder / SUMMARY, {"seconds": seconds})
        try:
            self.until(lambda: not self._locked_names(), "locks are left after all clients", self.stuck_s)
        except StormError as error:
            raise StormError(f"{error}: {self._locked_names()}") from None

    def _locked_names(self) -> list[str]:
        found = []
        for node in self.cluster.nodes:
            try:
                with dlm.connect(node.url, name="soak") as locks:
                    found += [f"{row.name!r} at node {node.name}" for row in locks.ls()]
            except (dlm.NotConnected, TimeoutError) as error:
                found.append(f"node {node.name} does not tell: {error}")
        return found

    def _wait_for_clients(self, served_since: int, when: str) -> None:
        now, nodes = boot_us(), self.cluster.names

        def behind() -> list[int]:
            return sorted({*self._board.waiting(now), *self._board.unserved(served_since)})

        limit = time.monotonic() + self.stuck_s
        while (stuck := behind()) and time.monotonic() < limit:
            self.pause(0.1)
        if stuck:
            for name in self.client_names:
                self.signal_client(name, signal.SIGUSR1)
            self.pause(1.0)  # for the stacks, which are evidence only
            who = ", ".join(f"{index} ({kind_of(index)} at {nodes[index % len(nodes)]})" for index in stuck[:20])
            raise StormError(f"{len(stuck)} clients are stuck {when}, for {self.stuck_s:g} s: {who}")

    def _spawn(self, index: int, life: int) -> subprocess.Popen[bytes]:
        command = [
            sys.executable,
            "-P",
            "-m",
            "tests.lab.locks.soak.clients",
            str(self.folder),
            str(index),
            str(life),
        ]
        urls = [f"{node.name}={node.url}" for node in self.cluster.nodes]
        return start_child([*command, *urls], self.folder / f"c{index + 1}.{life}.log")

    # -- measuring

    @property
    def _seconds(self) -> float:
        return time.monotonic() - self._began

    def _look_after(self) -> None:
        super()._look_after()
        seconds, node = self._seconds, self.cluster.nodes[0]
        if seconds < self._next_sample:
            return
        self._next_sample = seconds + SAMPLE_S
        samples = [measure(seconds, f"node {node.name}", node.pid)]
        samples += [measure(seconds, f"c{each.index + 1}", each.process.pid) for each in self._clients[:-1]]
        for sample in samples:
            append(self.folder / SAMPLES, sample)
        if seconds >= self._next_report:
            self._next_report = (seconds // REPORT_S + 1) * REPORT_S
            self._report(seconds, samples)

    def _report(self, seconds: float, samples: list[Sample]) -> None:
        counts = f"{self.counts.total()} faults, {sum(self._board.rounds)} rounds"
        errors = len(rows(self.folder / PROBLEMS))
        sizes = ", ".join(f"{each.process} {each.memory / 1024:.1f}/{each.descriptors}" for each in samples)
        print(f"{seconds:5.0f} s  {counts}, {errors} errors; MiB/descriptors: {sizes}", flush=True)
