"""The stored results of the live tests, and the plugin (``pytest -p tests.tiers.results``) that adds to them.

Each test file has a log in ``.live-results/``, which is named by the file's fingerprint and by what else selects
its work: the Python, the seed and ``THOROUGH``. A line is appended when a case finishes, so an interruption loses
nothing.
"""

import hashlib
import json
import os
import sys
from collections import defaultdict
from pathlib import Path

import pytest

from tests.effort import THOROUGH
from tests.tiers.fingerprint import Fingerprints


def file_of(case):
    return case.partition("::")[0]


class Results:
    """The results for a checkout as it is when this object first looks at each file."""

    def __init__(self, root):
        self._directory, self._fingerprints, self._logs = root / ".live-results", Fingerprints(root), {}

    def log_of(self, file):
        if file not in self._logs:
            key = f"{self._fingerprints.of(file)} {sys.version} {os.environ.get('TEST_SEED')} {THOROUGH}"
            self._logs[file] = self._directory / hashlib.sha256(key.encode()).hexdigest()
        return self._logs[file]

    def of(self, cases):
        """Return whether each run of each case has passed, the oldest first."""
        runs = defaultdict(list)
        for log in filter(Path.exists, map(self.log_of, set(map(file_of, cases)))):
            for row in map(json.loads, log.read_text("utf-8").splitlines()):
                if row.get("excuse") in (None, os.environ.get("EXPECTED_SKIPS")):
                    runs[row["case"]].append(row["passed"])
        return {case: runs[case] for case in cases}

    def is_outdated(self, file):
        return self._fingerprints.has_changed(file)

    def add(self, case, passed, seconds, is_skipped=False):
        """A skip counts only for the runs that expect the same skips."""
        row = {"case": case, "passed": passed, "seconds": round(seconds, 2)}
        if is_skipped:
            row["excuse"] = os.environ.get("EXPECTED_SKIPS", "")
        self._directory.mkdir(exist_ok=True)
        with self.log_of(file_of(case)).open("a", encoding="utf-8") as log:
            log.write(json.dumps(row) + "\n")


class Recorder:
    """Leaves out the cases that have passed, and stores the results of the others.

    It runs in the process that runs the tests, which under xdist is a worker.
    """

    def __init__(self, root):
        self._results, self._reports = Results(root), []
        self._passed = defaultdict(list)  # in this process, by their file

    @pytest.hookimpl(trylast=True)
    def pytest_collection_modifyitems(self, config, items):
        runs = self._results.of([item.nodeid for item in items])
        config.hook.pytest_deselected(items=[item for item in items if any(runs[item.nodeid][-1:])])
        items[:] = [item for item in items if not any(runs[item.nodeid][-1:])]

    def pytest_runtest_logreport(self, report):
        self._reports.append(report)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(self, item, nextitem):
        self._reports = []
        result = yield  # Ctrl-C raises here, and nothing is stored
        # After an edit during the run, the result belongs to neither source.
        if not self._results.is_outdated(file_of(item.nodeid)):
            self._store(item, ends_scope=nextitem is None or nextitem.parent is not item.parent)
        return result

    def _store(self, item, ends_scope):
        reports, file = self._reports, file_of(item.nodeid)
        passed = not any(report.failed for report in reports)
        is_skipped = passed and any(report.skipped and not hasattr(report, "wasxfail") for report in reports)
        self._results.add(item.nodeid, passed, sum(report.duration for report in reports), is_skipped)
        if passed:
            self._passed[file].append(item.nodeid)
        elif ends_scope and any(report.failed and report.when == "teardown" for report in reports):
            # Any user of a shared fixture can have caused this, and the last case would pass if it ran alone.
            for case in self._passed.pop(file, []):
                self._results.add(case, False, 0)


def pytest_configure(config):
    if hasattr(config, "workerinput") or not config.getoption("numprocesses", 0):
        config.pluginmanager.register(Recorder(config.rootpath))
