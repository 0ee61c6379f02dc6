"""Takes the programs of all idioms through one fault, and reports what their users see.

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
from tests.dlm.client.idioms.expectations import name_afterwards
from tests.dlm.client.idioms.run import BUSY_S, IDIOMS, PERIOD_S
from tests.effort import ROOT
from tests.timers import LiveCluster
from vsync.testing.local_cluster import die_with_parent

FAULTS = ("crash", "stall", "pause", "rival", "restart")
FREE_S = 90  #: for a name that must become free
NICE = -10  #: as in the systemd unit


class Outcome(NamedTuple):
    """What the user of a program sees."""

    work: str  #: ``finished``, ``stopped``, or ``repeated`` if a second attempt has finished it
    error: str  #: the type of its exception, or the exit code of a command
    name: str  #: ``free``, ``blocked``, or ``freed`` after the time for forgotten handles
    is_recorded: bool  #: whether its periodic job counts as done


class Scene:
    """A cluster, and the process of the idioms at its node a. ``with`` starts and ends them."""

    def __init__(self, fault, kinds=()):
        self._fault, self._kinds = fault, kinds
        self._stack = contextlib.ExitStack()

    def __enter__(self):
        with self._stack as stack:
            self._cluster = stack.enter_context(LiveCluster(1 if self._fault == "pause" else 3))
            self._url = self._cluster.nodes[-1].url  # of the rival
            self._favour_daemons()
            self._wait_for_grants(self._cluster["a"].url)
            self._process = stack.enter_context(self._start())
            stack.callback(self._process.kill)
            self.tell("start")
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_):
        self._stack.close()

    def _start(self):
        environment = os.environ | {
            "PYTHONPATH": str(ROOT),
            "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
            "VSYNC_URL": self._cluster["a"].url,
        }
        with open(self._cluster.folder / "errors", "w") as errors:
            return subprocess.Popen(
                [sys.executable, "-P", "-m", "tests.dlm.client.idioms.program", *self._kinds],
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

    def errors(self):
        """Return what the process has written to standard error."""
        return (self._cluster.folder / "errors").read_text()

    def tell(self, function):
        """Let the process call a function of ``program.py``, and return its result."""
        print(function, file=self._process.stdin, flush=True)
        line = self._process.stdout.readline()
        assert line, f"{function} failed:\n{self.errors()[-1000:]}"
        return json.loads(line)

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
            assert not self.blocked(list(IDIOMS), FREE_S)

    def repair(self):
        """End the fault, and let the programs end. Return their work and their error, by idiom."""
        if self._fault in ("stall", "pause"):
            self._cluster.cont("a")
        else:
            self._cluster.restart("a")
            self._favour_daemons()
        self._cluster.wait_view(self._cluster.names)
        self._wait_for_grants(self._cluster["a"].url)
        self.tell("recover")
        return self.tell("finish")

    def blocked(self, titles, seconds):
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

        return self._refused(titles, is_free)

    def recorded(self, titles):
        """Return those of the jobs that the next host would skip."""

        async def job(held):
            pass

        return self._refused(titles, lambda locks, name: locks.once_per(name, PERIOD_S, job, timeout=FREE_S))

    def _refused(self, titles, ask):
        """Ask about all names simultaneously, and return the titles for which the answer is false."""

        async def ask_all():
            async with dlm.AsyncClient(self._url, patience=FREE_S) as locks:
                return await asyncio.gather(*(ask(locks, title) for title in titles))

        return {title for title, answer in zip(titles, asyncio.run(ask_all()), strict=True) if not answer}


def outcomes(fault):
    """Return the outcome of each idiom, by its name."""
    with Scene(fault) as scene:
        scene.break_down()
        ends = scene.repair()
        expected = {title: name_afterwards(title, fault) for title in IDIOMS}
        scene.blocked([title for title in expected if expected[title] == "free"], FREE_S)  # only waits for them
        at_first = scene.blocked(list(ends), BUSY_S)
        scene.tell("hurry")
        scene.blocked([title for title in at_first if expected.get(title) == "freed"], FREE_S)
        blocked = scene.blocked(list(at_first), 0)
        recorded = scene.recorded([title for title in ends.keys() - blocked if "job" in title])
    names = dict.fromkeys(at_first, "freed") | dict.fromkeys(blocked, "blocked")
    return {title: Outcome(*end, names.get(title, "free"), title in recorded) for title, end in ends.items()}
