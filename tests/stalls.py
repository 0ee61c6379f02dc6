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
from tests.selection import record
from tests.timers import is_about_timing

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
    """A plugin that draws a sample of the live tests with calm timers, and pauses one daemon during each."""

    #: The moment of a pause comes from the recorded duration of its test. On a machine that is twice as fast as the
    #: record, only about 40 % of the tests last until then.
    SAMPLE = 200
    REQUIRED = 50  #: a test may finish before its moment, or start its daemons in a way that hides them

    def __init__(self, seconds):
        self._seconds, self._stalled = seconds, 0
        os.environ["STALLED_BY"] = str(os.getpid())  # so that only daemons of this process are paused

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        calm = [item for item in items if item.get_closest_marker("live") and not is_about_timing(item)]
        drawn = set(random.Random(FRESH_SEED).sample(calm, min(self.SAMPLE, len(calm))))
        config.hook.pytest_deselected(items=[item for item in items if item not in drawn])
        items[:] = [item for item in items if item in drawn]

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_call(self, item):
        rng, is_over = random.Random(f"{FRESH_SEED} {item.nodeid}"), threading.Event()
        cost = record.read().functions.get(record.function_of(item.nodeid))
        delay = rng.uniform(0, cost.real / 2 if cost else 0)  # the other half may be set-up and teardown
        daemons = _own_daemons()  # the search takes longer than some tests

        def stall(daemons):
            is_over.wait(delay)
            while not daemons and not is_over.wait(0.05):
                daemons = _own_daemons()
            if not is_over.is_set():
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

    def pytest_sessionfinish(self, session):
        if self._stalled < self.REQUIRED and not hasattr(session.config, "workerinput"):
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter):
        terminalreporter.line(f"a daemon was paused during {self._stalled} tests; {self.REQUIRED} are required")


def _own_daemons():
    found, mark = [], b"STALLED_BY=%d" % os.getpid()
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):
            is_daemon = IS_DAEMON.search((process / "cmdline").read_bytes())
            if is_daemon and mark in (process / "environ").read_bytes().split(b"\0"):
                found.append(int(process.name))
    return sorted(found)
