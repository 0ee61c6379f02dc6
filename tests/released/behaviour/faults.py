"""Takes the programs of several libraries through one fault of today's daemons, and reports what their users see.

stall    Their daemon, one of three, is paused until the others have excluded it and every lock is invalid.
pause    Their daemon is the only one, and is paused as long. Their sessions survive that.
crash    Their daemon is killed, and is started again when every lock is invalid.
rival    Likewise, but another program acquires and releases every name before that start.
restart  Their daemon stops gracefully, and is started again immediately.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import NamedTuple

import dlm
from tests.effort import ROOT
from tests.released.behaviour.expectations import name_afterwards
from tests.released.behaviour.run import BUSY_S, IDIOMS, PERIOD_S
from tests.released.cluster import RELEASES
from tests.timers import LiveCluster
from vsync.testing.local_cluster import die_with_parent

FAULTS = ("crash", "stall", "pause", "rival", "restart")
TODAY = "today"
FREE_S = 30  #: for a name that must become free
NICE = -10  #: as in the systemd unit


class Outcome(NamedTuple):
    """What the user of a program sees."""

    work: str  #: ``finished``, ``stopped``, or ``repeated`` if a second attempt has finished it
    error: str  #: the type of its exception, or the exit code of a command
    name: str  #: ``free``, ``blocked``, or ``freed`` after the time for forgotten handles
    is_recorded: bool  #: whether its periodic job counts as done

    def __str__(self) -> str:
        words = self.work, self.error, self.is_recorded and "recorded", self.name != "free" and self.name
        return ", ".join(filter(None, words))


class Scene:
    """A cluster, and one process for each library at its node a. ``with`` starts and ends them."""

    def __init__(self, fault, packages, kinds=()):
        self._fault, self._packages, self._kinds = fault, packages, kinds
        self._processes = {}
        self._stack = contextlib.ExitStack()

    def __enter__(self):
        with self._stack as stack:
            self._cluster = stack.enter_context(LiveCluster(1 if self._fault == "pause" else 3))
            self._url = self._cluster.nodes[-1].url  # of the rival
            self._favour_daemons()
            self._wait_for_grants(self._cluster["a"].url)
            for label, package in self._packages.items():
                self._processes[label] = stack.enter_context(self._start(label, package))
                stack.callback(self._processes[label].kill)
            for label, file in self.tell("start").items():
                assert Path(file).is_relative_to(self._packages[label].modules or ROOT)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def _start(self, label, package):
        releases = [release.name for release in RELEASES] + [TODAY]
        environment = package.env | {
            "PYTHONPATH": os.pathsep.join(map(str, filter(None, (package.modules, ROOT)))),
            "PATH": f"{package.programs}{os.pathsep}{os.environ['PATH']}",
            "VSYNC_URL": self._cluster["a"].url,
        }
        module = "tests.released.behaviour.program"
        with open(self._cluster.folder / f"{label}.errors", "w") as errors:
            return subprocess.Popen(
                [sys.executable, "-P", "-m", module, label, str(releases.index(label)), *self._kinds],
                env=environment,
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=errors,
                text=True,
                preexec_fn=die_with_parent(),
            )

    def _favour_daemons(self):
        for name in self._cluster.running:
            with contextlib.suppress(PermissionError):
                os.setpriority(os.PRIO_PROCESS, self._cluster[name].pid, NICE)

    def _wait_for_grants(self, url):
        with dlm.connect(url, patience=FREE_S) as locks:
            locks.acquire("probe", timeout=FREE_S).release(wait=True)

    def errors(self, label):
        """Return what the process of a library has written to standard error."""
        return (self._cluster.folder / f"{label}.errors").read_text()

    def tell(self, function, *labels):
        """Let the processes call a function of ``program.py``, and return their results."""
        processes = {label: self._processes[label] for label in labels or self._processes}
        for process in processes.values():
            print(function, file=process.stdin, flush=True)
        lines = {label: process.stdout.readline() for label, process in processes.items()}
        for label, line in lines.items():
            assert line, f"{function} failed with the library of {label}:\n{self.errors(label)[-1000:]}"
        return {label: json.loads(line) for label, line in lines.items()}

    def break_down(self):
        """Cause the fault, and wait until every program has reacted to it."""
        if self._fault == "restart":
            assert self._cluster.leave("a") == 0
        else:
            self.tell("outage")
            (self._cluster.stop if self._fault in ("stall", "pause") else self._cluster.kill)("a")
        self.tell("fault")
        if self._fault == "stall":
            self._cluster.wait_view("bc")
        if self._fault == "rival":
            keys = [(label, title) for label in self._processes for title in IDIOMS]
            assert not self.blocked(keys, FREE_S)

    def repair(self):
        """End the fault, and let the programs end. Return their work and their error, by library and idiom."""
        if self._fault in ("stall", "pause"):
            self._cluster.cont("a")
        else:
            self._cluster.restart("a")
            self._favour_daemons()
        self._cluster.wait_view(self._cluster.names)
        self._wait_for_grants(self._cluster["a"].url)
        self.tell("recover")
        return {(label, title): end for label, ends in self.tell("finish").items() for title, end in ends.items()}

    def blocked(self, keys, seconds):
        """Try to acquire and release the name of each program. Return those for which that takes too long."""

        async def is_free(locks, name):
            for timeout in (seconds, 0):  # a single attempt fails only if the node refuses it
                with contextlib.suppress(dlm.LockTimeout):
                    if "permit" in name:
                        held = await locks.semaphore(name, 1).acquire(timeout)
                    elif "term" in name:
                        held = await locks.election(name).campaign(timeout=timeout)
                    else:
                        held = await locks.acquire_all(name, f"{name}+", timeout=timeout)
                    await held.release(wait=True)
                    return True
            return False

        return self._refused(keys, is_free)

    def recorded(self, keys):
        """Return those of the jobs that the next host would skip."""

        async def job(held):
            pass

        return self._refused(keys, lambda locks, name: locks.once_per(name, PERIOD_S, job, timeout=FREE_S))

    def _refused(self, keys, ask):
        """Ask about all names simultaneously, and return the keys for which the answer is false."""

        async def ask_all():
            async with dlm.AsyncClient(self._url, patience=FREE_S) as locks:
                return await asyncio.gather(*(ask(locks, "/".join(key)) for key in keys))

        return {key for key, answer in zip(keys, asyncio.run(ask_all()), strict=True) if not answer}


def outcomes(fault, packages):
    """Return the outcome of each idiom with each library, by their names."""
    with Scene(fault, packages) as scene:
        scene.break_down()
        ends = scene.repair()
        expected = {(TODAY, title): name_afterwards(title, fault) for title in IDIOMS}
        scene.blocked([key for key in expected if expected[key] == "free"], FREE_S)  # only waits for them
        at_first = scene.blocked(list(ends), BUSY_S)
        scene.tell("hurry", TODAY)
        scene.blocked([key for key in at_first if expected.get(key) == "freed"], FREE_S)
        blocked = scene.blocked(list(at_first), 0)
        recorded = scene.recorded([key for key in ends.keys() - blocked if "job" in key[1]])
    names = dict.fromkeys(at_first, "freed") | dict.fromkeys(blocked, "blocked")
    return {key: Outcome(*end, names.get(key, "free"), key in recorded) for key, end in ends.items()}
