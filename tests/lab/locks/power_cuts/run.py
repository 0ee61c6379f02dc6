"""The course of the storm, and its command."""

from __future__ import annotations

import argparse
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random

from tests.lab.locks.power_cuts.ledger import Ledger
from tests.lab.locks.power_cuts.programs import Programs
from tests.lab.locks.power_cuts.writers import Writers
from vsync.helpers.option_types import SEED, whole
from vsync.testing.evs_views import Violation
from vsync.testing.local_cluster import ClusterError, LocalCluster, LocalNode

#: After each crash, grants wait for the lease and the keep time.
TIMING = {
    "token_ms": 400, "token_retransmit_ms": 120, "hold_ms": 80, "join_ms": 25, "consensus_ms": 150, "merge_ms": 50,
    "lease_ms": 600, "keep_ms": 300,
}  # fmt: skip
RECOVERY_S = 1.5  #: about the time from a start to the first grant
EARLY = 0.2  #: the chance of a further crash within that time


class Storm(LocalCluster):
    """``with`` starts the nodes. ``quorum`` is the argument of their daemons."""

    def __init__(self, folder: Path, seed: int, quorum: str, has_states: bool = False) -> None:
        super().__init__(folder=folder, timing=TIMING)
        self.ledger, self.faults = Ledger(), Counter[str]()
        self._chance, self._quorum = Random(f"power cuts/{seed}"), quorum
        self.programs = Writers(self.ledger, folder, self._chance) if has_states else Programs(self.ledger)

    def run(self, crashes: int) -> None:
        """Raises ``Violation``, or ``ClusterError`` if the programs make no progress."""
        self._wait(lambda: all(map(self._has_copy, self.names)), "not all nodes have stored a copy")
        with self.programs.running([node.url for node in self.nodes]):
            self._wait_for_progress()
            for _ in range(crashes):
                time.sleep(self._chance.uniform(0, 0.2))
                self._crash("crashes under load")
                while self._chance.random() < EARLY:
                    time.sleep(self._chance.uniform(0, RECOVERY_S))
                    self._crash("crashes soon after a start")
                self._wait_for_progress()
                if isinstance(self.programs, Writers):  # one read suffices, so a loss need not wait for the end
                    self.wait_view(self.running)
                    self.programs.audit(self[self.running[0]].url)
            for name in set(self.names).difference(self.running):  # so that all calls return
                self.restart(name)
            self.wait_view(self.names)
        self._audit()

    def _crash(self, kind: str) -> None:
        """All daemons stand still first, so that none sees another one die. A majority or all return."""
        running = self.running
        for name in running:
            self.stop(name)
        for name in running:
            self.kill(name)
        self.programs.crash()
        self.faults[kind] += 1
        for name in self._chance.sample(self.names, self._chance.choice((2, 2, 3))):
            self.restart(name)

    def _audit(self) -> None:
        self.programs.audit(self.nodes[0].url)
        self._wait(lambda: True, "")
        for node in self.nodes:
            for word in ("Traceback", "copy_lost", "diverged"):
                if word in node.log.read_text():
                    raise Violation("LOG", f"the log of node {node.name} says {word!r}")

    def _wait_for_progress(self) -> None:
        self.programs.update()
        wanted = self.ledger.counts + Counter(self.programs.progress)
        self._wait(lambda: self.ledger.counts >= wanted, f"no progress after {self.faults.total()} crashes")

    def _wait(self, condition: Callable[[], bool], failure: str) -> None:
        def is_over() -> bool:
            self.programs.update()
            return bool(self.ledger.violations) or condition()

        self.wait(is_over, failure)
        if self.ledger.violations:
            raise Violation(
                self.programs.store.upper(), f"{self.ledger.violations[0]}, after {self.faults.total()} crashes"
            )

    def _has_copy(self, name: str) -> bool:
        status = self.status(name)
        return bool(status and status["stores"][self.programs.store]["has_copy"])

    def _command(self, node: LocalNode) -> list[str]:
        module = "tests.lab.locks.power_cuts.daemon"
        return [sys.executable, "-P", "-m", module, self._quorum, "--config", str(node.config)]


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command. Return 0 if all rules hold, and 1 otherwise."""
    parser = argparse.ArgumentParser(prog="python -m tests.lab.locks.power_cuts", description=__doc__)
    parser.add_argument("--crashes", type=whole(1, 10_000), default=20, help="under load (default 20)")
    parser.add_argument("--seed", type=SEED, default=1, help="chooses the times, and the nodes that return")
    parser.add_argument("--states", action="store_true", help="write to a replicated dictionary instead")
    parser.add_argument("--control", action="store_true", help="let one disk suffice, which must fail")
    args = parser.parse_args(argv)
    folder, began = Path(tempfile.mkdtemp(prefix="cuts-")), time.monotonic()
    try:
        with Storm(folder, args.seed, "one" if args.control else "majority", args.states) as storm:
            storm.run(args.crashes)
    except (Violation, ClusterError) as error:
        print(f"bad: {error}\nthe logs are in {folder}")
        return 1
    shutil.rmtree(folder)
    counts = ", ".join(f"{number} {what}" for what, number in (storm.faults + storm.ledger.counts).items())
    print(f"{counts}, in {time.monotonic() - began:.0f} s")
    print(f"good: {storm.programs.verdict}")
    return 0
