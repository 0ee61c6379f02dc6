"""Stalls of daemons: those that a busy machine causes, and those that ``pytest --stall SECONDS`` injects."""

import contextlib
import os
import random
import re
import signal
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

import pytest

from tests.effort import FRESH_SEED
from tests.tiers.kinds import is_about_timing, is_live

#: Prints the end and the length of each delay. It exits when its standard input closes.
SLEEPER = """
import select, time
while True:
    due = time.time() + 0.05
    if select.select([0], [], [], 0.05)[0]:
        break
    if (now := time.time()) - due > 0.005:
        print(now, now - due, flush=True)
"""
IS_DAEMON = re.compile(rb"(-m\0(vsync\.daemon|dlm\.testing\.cuttable_daemon)|bin/vsyncd)\0")


class DelayWatch:
    """A plugin that tells whether the machine was overloaded while a test about timing failed."""

    def __init__(self):
        self._delays = tempfile.NamedTemporaryFile("a")  # noqa: SIM115 - it lives as long as pytest
        self._began = {}
        command = [sys.executable, "-I", "-S", "-c", SLEEPER]
        self._sleeper = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=self._delays, stderr=self._delays)

    @pytest.hookimpl(tryfirst=True)
    def pytest_runtest_logreport(self, report):
        if report.keywords.keys().isdisjoint(("timing", "alone")):
            return
        began = self._began.setdefault(report.nodeid, report.start)
        if report.failed:
            rows = re.findall(r"(?m)^([\d.]+) ([\d.]+)$", Path(self._delays.name).read_text())
            longest = max((float(delay) for end, delay in rows if float(end) >= began), default=0)
            report.sections.append(("longest scheduling delay", f"{longest:.2f} s, in a process that only sleeps"))

    def pytest_unconfigure(self):
        self._sleeper.kill()  # a fork that a test has left behind may still have the pipe
        self._sleeper.communicate()
        self._delays.close()


class Staller:
    """A plugin that selects the live tests with calm timers, and pauses one daemon during each.

    A test is not paused if it finishes before its moment, or starts its daemons in a way that hides them.
    """

    LATEST_S = 1.0  #: the pause begins at a random moment until so long after the test has its first daemon

    def __init__(self, seconds):
        self._seconds, self._stalled = seconds, 0
        os.environ["STALLED_BY"] = str(os.getpid())  # so that only daemons of this process are paused

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        calm = {item for item in items if is_live(item) and not is_about_timing(item)}
        config.hook.pytest_deselected(items=[item for item in items if item not in calm])
        items[:] = [item for item in items if item in calm]

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item):
        rng, is_over = random.Random(f"{FRESH_SEED} {item.nodeid}"), threading.Event()
        daemons = _own_daemons()  # the search takes longer than some tests

        def stall(daemons):
            while not daemons and not is_over.wait(0.05):
                daemons = _own_daemons()
            if not is_over.wait(rng.uniform(0, self.LATEST_S)):
                with contextlib.suppress(ProcessLookupError):
                    os.kill(pid := rng.choice(daemons), signal.SIGSTOP)
                    item.user_properties.append(("stalled", pid))
                    time.sleep(self._seconds)
                    os.kill(pid, signal.SIGCONT)
            is_over.wait()  # a test that counts threads must not see this one exit

        thread = threading.Thread(target=stall, args=[daemons])
        thread.start()
        try:
            return (yield)
        finally:
            is_over.set()
            thread.join()

    def pytest_runtest_logreport(self, report):
        self._stalled += report.when == "call" and "stalled" in dict(report.user_properties)

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.line(f"a daemon was paused during {self._stalled} tests")


def _own_daemons():
    found, mark = [], b"STALLED_BY=%d" % os.getpid()
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            is_daemon = IS_DAEMON.search((process / "cmdline").read_bytes())
            if is_daemon and mark in (process / "environ").read_bytes().split(b"\0"):
                found.append(int(process.name))
    return sorted(found)
