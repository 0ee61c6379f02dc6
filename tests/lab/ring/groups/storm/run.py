"""The course of a storm, and its verdict. After each fault every program must confirm a new write."""

from __future__ import annotations

import argparse
import itertools
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from pathlib import Path
from random import Random

from tests.lab.ring.groups.histories import check_history
from tests.lab.ring.groups.rules import GroupRules
from tests.lab.ring.groups.storm.notes import Notes
from tests.lab.ring.groups.storm.program import NAME, now
from tests.lab.ring.network_namespaces import NetnsCluster, missing
from vsync.client.events import Message
from vsync.errors import VsyncError
from vsync.helpers.option_types import SEED, duration, whole
from vsync.testing.evs_views import Violation
from vsync.testing.local_cluster import LocalNode, start_child
from vsync.transport.config import TRANSPORTS

NODES = 5
EMBEDDED = ("d", "e")
FAULTS = ("cut", "kill", "leave", "pause", "kill program", "pause program")


class Storm(NetnsCluster):
    """``with`` starts the nodes. ``notes``: of all programs that have run."""

    def __init__(self, folder: Path, transport: str, seed: int, loss: float) -> None:
        super().__init__(nodes=NODES, folder=folder, prefix="vsgrp", net="10.93", transport=transport)
        self.notes: list[Notes] = []
        self.faults = Counter[str]()
        self._rng, self._loss = Random(f"group storm/{seed}"), loss
        self._latest: dict[str, Notes] = {}
        self._programs: dict[str, subprocess.Popen[bytes]] = {}  # at daemons

    def run(self, seconds: float) -> list[Notes]:
        """Cause faults for so long, each kind in turn. Return the notes of the programs that live at the end."""
        for name in self.names if self._loss else ():
            self.network.lose(name, self._loss)
        self._recover("the start")
        end = time.monotonic() + seconds
        for fault in itertools.cycle(self._rng.sample(FAULTS, len(FAULTS))):
            if time.monotonic() >= end:
                break
            names = self._rng.sample(self.names, self._rng.choice((1, 2)))
            self._cause(fault, names)
            self.faults[fault] += 1
            self._recover(f"{fault} {names}")
            time.sleep(self._rng.uniform(0, 2))
        (self.folder / "end").touch()
        self._wait_for_all(lambda notes: notes.final is not None, "not all programs have read the last messages")
        for notes in self.notes:
            notes.update()
        return list(self._latest.values())

    def close(self) -> None:
        for process in self._programs.values():
            process.kill()
            process.wait()
        super().close()

    def _cause(self, fault: str, names: list[str]) -> None:
        lasts = self._rng.choice((0.2, 1.1, 2.0, 4.0))
        processes = [self._programs.get(name) if "program" in fault else None for name in names]
        chosen = [process or self[name].process for name, process in zip(names, processes, strict=True)]
        if fault == "cut":
            apart = [[name] for name in names] if self._rng.random() < 0.5 else [names]
            self.network.split([[name for name in self.names if name not in names], *apart])
            time.sleep(lasts)
            self.network.join()
            return
        number = signal.SIGSTOP if "pause" in fault else signal.SIGTERM if fault == "leave" else signal.SIGKILL
        for process in filter(None, chosen):
            process.send_signal(number)
        time.sleep(lasts)
        for process in filter(None, chosen):
            process.send_signal(signal.SIGCONT) if number == signal.SIGSTOP else process.wait()

    def _recover(self, after: str) -> None:
        for node in self.nodes:
            if not node.running:
                if ended := self._programs.pop(node.name, None):
                    ended.wait()
                self.restart(node.name)
        self.wait_view(self.names)
        for node in self.nodes:
            process = self._programs.get(node.name)
            if node.name not in EMBEDDED and (process is None or process.poll() is not None):
                self._programs[node.name] = start_child(self._program(node), node.log)
        since = now()
        self._wait_for_all(lambda notes: notes.last_write > since, f"not all programs write after {after}")

    def _wait_for_all(self, condition: Callable[[Notes], bool], failure: str) -> None:
        def holds() -> bool:
            for notes in self._latest.values():
                notes.update()
                if notes.errors:
                    raise Violation("CALL", notes.errors[0])
            return all(map(condition, self._latest.values()))

        self.wait(holds, failure)

    def _program(self, node: LocalNode) -> list[str]:
        notes = self._latest[node.name] = Notes(self.folder / f"program-{len(self.notes) + 1}.notes")
        self.notes.append(notes)
        arguments = notes.path, len(self.notes), NODES, node.socket
        return [sys.executable, "-P", "-m", "tests.lab.ring.groups.storm.program", *map(str, arguments)]

    def _command(self, node: LocalNode) -> list[str]:
        if node.name not in EMBEDDED:
            return super()._command(node)
        state_dir = self.folder / node.name
        return [*self.network.inside(node.name), *self._program(node), str(node.config), str(state_dir)]


def judge(every: Sequence[Notes], living: Sequence[Notes]) -> str:
    """Return what was judged, for people. Raises ``Violation``."""
    rules = GroupRules(NAME)
    rules.ended.update(notes.me for notes in every if notes.me and not any(notes is each for each in living))
    for notes in every:
        if notes.errors:
            raise Violation("CALL", notes.errors[0])
        if notes.me is not None:
            reader = rules.reader(notes.me)
            for event in notes.events:
                rules.read(reader, event)
            for data, in_primary in notes.confirmed:
                if (
                    data in reader.delivered or notes.me not in rules.ended
                ):  # else it was killed before it read that
                    rules.confirmed(reader, data, in_primary)
    rules.finish([notes.me for notes in living if notes.me])
    operations = [operation for notes in every for operation in notes.operations.values()]
    if len(generations := {operation.generation for operation in operations} - {""}) != 1:
        raise Violation("DICT-KEPT", f"most members have lived all the time, yet the generations are {generations}")
    answered = check_history(operations, None)
    if any(notes.final != living[0].final for notes in living):
        raise Violation("DICT-EQUAL", "the copies differ at the end")
    views = {event.id for notes in every for event in notes.events if not isinstance(event, Message)}
    return (
        f"{len(every)} programs, {len(views)} views, {len(rules.messages)} messages, "
        f"{sum(notes.not_safe for notes in every)} sends that were not safe, "
        f"{answered} of {len(operations)} calls answered"
    )


def main(argv: Sequence[str] | None = None) -> int:
    """Run the command. Return 0 if all rules hold, 1 if one is broken, 2 if the storm cannot run here."""
    parser = argparse.ArgumentParser(prog="python -m tests.lab.ring.groups.storm", description=__doc__)
    parser.add_argument("--seconds", type=duration(1, high=10**6), default=60, help="default 60")
    parser.add_argument("--transport", choices=TRANSPORTS, default="zmq")
    parser.add_argument("--loss", type=whole(0, 50), default=2, metavar="PERCENT", help="of packets (default 2)")
    parser.add_argument("--seed", type=SEED, default=1)
    args = parser.parse_args(argv)
    if why := missing() or (args.loss and not shutil.which("nft") and "--loss needs nft (package nftables)"):
        print(f"the storm cannot run here: {why}", file=sys.stderr)
        return 2
    folder = Path(tempfile.mkdtemp(prefix="storm-"))
    try:
        with Storm(folder, args.transport, args.seed, args.loss / 100) as storm:
            living = storm.run(args.seconds)
        print(f"faults: {storm.faults.total()} ({', '.join(f'{n} {name}' for name, n in storm.faults.items())})")
        print(judge(storm.notes, living))
    except (Violation, VsyncError) as error:
        print(f"bad: {error}\nnotes and logs are in {folder}")
        return 1
    shutil.rmtree(folder)
    print("good: one order, virtual synchrony, SAFE; the dictionary is linearizable, and its copies are equal")
    return 0
