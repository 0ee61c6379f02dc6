"""Moves money on three daemons with their default settings, and pauses holders until they have lost their locks."""

from __future__ import annotations

import argparse
import json
import os
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import dlm
import vsync
from tests.lab.locks.money import teller
from tests.lab.locks.money.teller import ACCOUNTS, CHECKED, KEPT, ORDINARY, STEADY
from tests.lab.ring.remote_access import RemoteAccess
from vsync.helpers.option_types import SEED, whole
from vsync.testing.evs_views import Violation
from vsync.testing.local_cluster import ClusterError, LocalCluster, start_child

BALANCE = 1_000_000  #: of each account at the start
TOTAL = BALANCE * len(ACCOUNTS)
#: The steady programs are local. The others are remote, because a local one keeps its locks while it is paused.
ROLES = STEADY, STEADY, ORDINARY, ORDINARY, KEPT, KEPT
POLL_S = 0.1
STUCK_S = 90  #: without a note of a program

LOSSES, REFUSALS = "locks lost in a pause", "late writes refused by the dictionary"


class Program:
    """A ``teller``. It adds what it learns to ``counts``."""

    def __init__(self, path: Path, url: str, arguments: Sequence[str], counts: Counter[str]) -> None:
        self._log, self._notes, self._counts = path.with_suffix(".log"), path.with_suffix(".notes"), counts
        self._notes.touch()
        self._offset, self._noted_at = 0, time.monotonic()
        self._read: dict[str, int] = {}  # the balances with which it has stopped
        self.pauses = 0  #: whose outcome is known
        command = [sys.executable, "-P", "-m", teller.__name__, url, str(self._notes), *arguments]
        self._process = start_child(command, self._log)

    def attend(self, bank: dlm.ReplicatedDict) -> None:
        """Read its notes, and wake it once a successor has changed its accounts. Raises ``ClusterError``."""
        self._read_notes()
        if self._process.poll() is not None or time.monotonic() > self._noted_at + STUCK_S:
            raise ClusterError(f"a program has failed, hangs or has no successor: see {self._log}")
        if self._is_overtaken(bank.peek) and self._is_stopped() and self._is_overtaken(bank.copy().__getitem__):
            self._read = {}
            self._counts[LOSSES] += 1
            self._process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        """Kill it."""
        self._process.kill()
        self._process.wait()

    def _is_overtaken(self, balance_of: Callable[[str], int]) -> bool:
        """Its own write leaves the sum of its two accounts as it is."""
        return sum(map(balance_of, self._read)) != sum(self._read.values())

    def _is_stopped(self) -> bool:
        return os.waitid(os.P_PID, self._process.pid, os.WSTOPPED | os.WNOHANG | os.WNOWAIT) is not None

    def _read_notes(self) -> None:
        with self._notes.open("rb") as file:
            file.seek(self._offset)
            lines = [line for line in file if line.endswith(b"\n")]
        for line in lines:
            self._offset, self._noted_at = self._offset + len(line), time.monotonic()
            match json.loads(line):
                case ["stopping", balances]:
                    self._read = balances
                case ["outcome", outcome, None]:
                    self._counts[f"transfers {outcome}"] += 1
                case ["outcome", outcome, place]:
                    self.pauses += 1
                    is_late = (outcome, place) == ("refused", CHECKED)
                    self._counts[REFUSALS if is_late else f"{place} writes {outcome} after a pause"] += 1


class Trial:
    """``counts`` tells what has happened, also after an error."""

    def __init__(self, folder: Path, is_guarded: bool, seed: int) -> None:
        self.counts = Counter[str]()
        self._folder, self._way, self._seed = folder, "guarded" if is_guarded else "unguarded", seed

    def run(self, seconds: float) -> None:
        """Continue until each remote program has been paused, too. Raises ``Violation`` and ``ClusterError``."""
        cluster = LocalCluster(folder=self._folder)
        remote = RemoteAccess(cluster)
        with (
            cluster,
            ThreadPoolExecutor(1) as pool,
            dlm.Client(cluster.nodes[0].url) as locks,
            locks.dictionary(teller.NAME, permissions=0o666) as bank,
        ):
            bank.update(dict.fromkeys(ACCOUNTS, BALANCE))
            auditor = pool.submit(self._audit, bank.watch())
            with ExitStack() as stack:
                programs = []
                for number, role in enumerate(ROLES):
                    node = cluster.nodes[number % len(cluster.nodes)]
                    url = node.url if role == STEADY else remote.url(node.name)
                    arguments = role, self._way, f"{self._seed}/{number}"
                    program = Program(self._folder / f"{role}-{number}", url, arguments, self.counts)
                    programs.append(stack.enter_context(closing(program)))
                end, pausing = time.monotonic() + seconds, programs[ROLES.count(STEADY) :]
                while time.monotonic() < end or not all(program.pauses for program in pausing):
                    if auditor.done():
                        raise auditor.exception() or ClusterError("the watch has ended")
                    for program in programs:
                        program.attend(bank)
                    time.sleep(POLL_S)
            _check_sum(bank.copy(timeout=teller.CALL_S))
        auditor.result()
        if missing := [what for what in (LOSSES, REFUSALS) if not self.counts[what]]:
            raise ClusterError(f"the trial proves nothing, because there were no {missing[0]}")

    def _audit(self, watch: vsync.DictWatch) -> None:
        balances: dict[Any, int] = {}
        for changes in watch:
            balances |= changes
            self.counts["sums checked"] += 1
            _check_sum(balances)


def _check_sum(balances: Mapping[Any, int]) -> None:
    if (total := sum(balances.values())) != TOTAL:
        raise Violation("MONEY", f"the sum has changed by {total - TOTAL:+}")


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command. Return 0 if the sum has never changed although late writes were made, and 1 otherwise."""
    parser = argparse.ArgumentParser(prog="python -m tests.lab.locks.money", description=__doc__)
    parser.add_argument("--seconds", type=whole(1, 1_000_000), default=60, help="at least (default 60)")
    parser.add_argument("--seed", type=SEED, default=1, help="chooses the accounts and the amounts")
    parser.add_argument("--control", action="store_true", help="write without the guard, which must fail")
    args = parser.parse_args(argv)
    folder, began = Path(tempfile.mkdtemp(prefix="money-")), time.monotonic()
    trial = Trial(folder, not args.control, args.seed)
    try:
        trial.run(args.seconds)
    except (Violation, ClusterError) as error:
        code, verdict = 1, f"bad: {error}\nthe logs are in {folder}"
    else:
        code, verdict = 0, "good: the sum has never changed"
        shutil.rmtree(folder)
    counts = ", ".join(f"{number} {what}" for what, number in sorted(trial.counts.items()))
    print(f"{counts}, in {time.monotonic() - began:.0f} s\n{verdict}")
    return code
