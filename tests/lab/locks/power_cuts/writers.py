"""The programs of the storm with ``--states``. Each is a process, so a power cut can take its copy."""

from __future__ import annotations

import contextlib
import itertools
import subprocess
import sys
from collections.abc import Container, Iterator, Sequence
from pathlib import Path
from random import Random

import vsync
from tests.lab.locks.power_cuts import writer
from tests.lab.locks.power_cuts.ledger import Ledger
from vsync.testing.local_cluster import start_child

KILLS_ALL = 0.7  #: the chance that a crash also kills all programs. Survivors repeat their writes


class Writers:
    """One ``writer`` at each node. They have the methods of ``Programs``."""

    store = "states"
    progress = {"confirmed writes": 10, "guarded writes": 1}  # noqa: RUF012 - at least, between crashes that count
    verdict = "no write that was confirmed or seen is lost, and none was applied twice"

    def __init__(self, ledger: Ledger, folder: Path, chance: Random) -> None:
        self._ledger, self._notes, self._chance = ledger, folder / "notes", chance
        self._known: set[str] = set()  # the writes that were confirmed or seen
        self._processes: dict[str, subprocess.Popen[bytes]] = {}  # by URL
        self._numbers, self._offset = itertools.count(), 0
        self._notes.touch()

    @contextlib.contextmanager
    def running(self, urls: Sequence[str]) -> Iterator[None]:
        """Run the programs during a ``with`` block."""
        try:
            for url in urls:
                self._start(url)
            yield
        finally:
            for url in self._processes:
                self._kill(url)

    def crash(self) -> None:
        """All daemons have been killed. Replace all programs, or one."""
        urls = list(self._processes)
        if self._chance.random() < KILLS_ALL:
            self._ledger.counts["crashes with all programs"] += 1
        else:
            urls = [self._chance.choice(urls)]
        for url in urls:
            self._kill(url)
        for url in urls:
            self._start(url)

    def update(self) -> None:
        """Read the new notes."""
        with self._notes.open("rb") as file:
            file.seek(self._offset)
            lines = [line for line in file if line.endswith(b"\n")]
        self._offset += sum(map(len, lines))
        for kind, _, text in (line.decode().strip().partition(" ") for line in lines):
            self._ledger.violations.append(text) if kind == "violation" else self._known.add(text)
            self._ledger.counts["confirmed writes"] += kind == "confirmed"
            self._ledger.counts["guarded writes"] += kind == "guarded"

    def audit(self, url: str) -> None:
        """No key is ever deleted, so a read must have all that was known before it."""
        self.update()
        with vsync.connect(url) as client, vsync.ReplicatedDict(client, writer.NAME) as shared:
            self.judge(shared.copy(timeout=30))

    def judge(self, keys: Container[object]) -> None:
        """The dictionary has these keys, and was read after the last ``update``."""
        if lost := sorted(key for key in self._known if key not in keys):
            self._ledger.violations.append(f"{len(lost)} of {len(self._known)} writes are lost, such as {lost[0]}")

    def _start(self, url: str) -> None:
        command = [sys.executable, "-P", "-m", writer.__name__, url, str(self._notes), str(next(self._numbers))]
        self._processes[url] = start_child(command, self._notes.with_name("programs.log"))

    def _kill(self, url: str) -> None:
        self._processes[url].kill()
        self._processes[url].wait()
