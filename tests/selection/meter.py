"""Measures what each case costs: ``pytest --costs FILE`` appends a line of JSON for each case that passes.

Daemons outlive the commands that start them, so the CPU time of waited-for children would miss most of the work.
Each pytest process therefore moves into a control group of its own, which needs root.
"""

import contextlib
import json
import os
import re
import time
from pathlib import Path

import pytest


def _own_control_group():
    mount = re.search(r"(?m)^\S+ (\S+) cgroup2 ", Path("/proc/mounts").read_text())
    own = re.search(r"(?m)^0::/(.*)", Path("/proc/self/cgroup").read_text())
    if not (mount and own):
        raise pytest.UsageError("--costs needs control groups of version 2")
    return Path(mount[1], own[1])


class Meter:
    """A plugin of pytest. The set-up of a shared fixture does not count for the case that causes it."""

    def __init__(self, output):
        self._output, self._parent = Path(output).absolute(), _own_control_group()
        self._group = self._parent / f"pytest-{os.getpid()}"
        self._shared_cpu = self._shared_real = 0
        self._has_passed = True
        try:
            self._group.mkdir()
            (self._group / "cgroup.procs").write_text("0")
        except OSError as error:
            raise pytest.UsageError(f"--costs cannot create a control group, so run it as root: {error}") from None

    def _now(self):
        """Return the CPU time and the real time so far, both without the set-up of shared fixtures."""
        used = int(re.search(r"usage_usec (\d+)", (self._group / "cpu.stat").read_text())[1]) / 1e6
        # The time for which this thread has waited for a CPU is due to other load, not to the test.
        waited = int(Path("/proc/thread-self/schedstat").read_text().split()[1]) / 1e9
        return used - self._shared_cpu, time.monotonic() - waited - self._shared_real

    def _since(self, before):
        return [after - then for after, then in zip(self._now(), before, strict=True)]

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef):
        if fixturedef.scope == "function":
            return (yield)
        before = self._now()
        try:
            return (yield)
        finally:
            cpu, real = self._since(before)
            self._shared_cpu += cpu
            self._shared_real += real

    def pytest_runtest_logreport(self, report):
        self._has_passed &= not report.failed

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item):
        before, shared_before, self._has_passed = self._now(), self._shared_cpu, True
        result = yield
        cpu, real = self._since(before)
        row = {"case": item.nodeid, "cpu": cpu, "real": real, "shared": self._shared_cpu - shared_before}
        if self._has_passed:
            with self._output.open("a", encoding="utf-8") as output:
                output.write(json.dumps(row) + "\n")
        return result

    def pytest_unconfigure(self):
        with contextlib.suppress(OSError):  # a process that is still exiting leaves an empty group behind
            for pid in (self._group / "cgroup.procs").read_text().split():
                (self._parent / "cgroup.procs").write_text(pid)
            self._group.rmdir()
