"""Runs collected tests in forked processes, so that the suite is collected once and every trial starts clean."""

import contextlib
import os
import pickle
import sys
import threading
import time
import traceback
from collections import Counter
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.quick.listing import function_of
from vsync.testing.mutants import Mutant

__all__ = ["Cost", "Trials", "collected"]

SLOW_S = 0.25  #: after this much time, the other cases of a function are not measured: they would not be chosen
HANG_S = 5  #: a test that takes longer is stopped. This does not count as catching a mutant


class Cost(NamedTuple):
    """What a case that has passed costs, in seconds."""

    own: float
    shared: dict[str, float]  #: the fixtures that several tests use; each is set up once


def collected(work, *arguments):
    """Collect tests with these arguments of pytest, and return ``work(trials)``."""
    trials = Trials(work)
    code = pytest.main(["-qq", "-p", "no:cacheprovider", f"--timeout={HANG_S}", *arguments], plugins=[trials])
    if code != pytest.ExitCode.OK:
        sys.exit(code)
    return trials.result


def _busy_time():
    """Return real time minus the time that this thread has waited for a CPU, so other load matters little."""
    waited_ns = int(Path("/proc/thread-self/schedstat").read_text().split()[1])
    return time.perf_counter() - waited_ns / 1e9


@contextlib.contextmanager
def _timed(seconds, key):
    """Add the block's duration to ``seconds[key]``, or the CPU time of all threads if that is more."""
    busy, cpu = _busy_time(), time.process_time()
    try:
        yield
    finally:
        seconds[key] += max(_busy_time() - busy, time.process_time() - cpu)


class Trials:
    """A plugin of pytest that replaces its loop over the tests."""

    def __init__(self, work):
        self._work, self._reports, self._fixture_costs = work, [], Counter()
        self.items, self.result = {}, None

    def pytest_runtestloop(self, session):
        if not session.testsfailed:  # otherwise pytest reports the errors of the collection
            self._config, self.items = session.config, {item.nodeid: item for item in session.items}
            self.result = self._work(self)
            return True

    def pytest_runtest_logreport(self, report):
        self._reports.append(report)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef, request):
        if fixturedef.scope == "function":
            return (yield)
        with _timed(self._fixture_costs, (request.node.nodeid, fixturedef.argname)):
            return (yield)

    def costs(self, cases, always=()):
        """Measure the cases. Those that fail, are skipped or start another process are left out.

        So are the later cases of a slow function, unless they are among ``always``.
        """

        def measure():
            found, seconds, of_functions, started = {}, Counter(), Counter(), []
            sys.addaudithook(lambda event, _: event in ("subprocess.Popen", "os.fork") and started.append(event))
            for case, following in zip(cases, [*cases[1:], None], strict=True):
                if of_functions[function_of(case)] > SLOW_S and case not in always:
                    self._skip(case, following)
                    continue
                started.clear()
                fixtures_before = self._fixture_costs.total()
                with _timed(seconds, case):
                    outcome = self._run(case, following)
                own = max(seconds[case] - (self._fixture_costs.total() - fixtures_before), 0)
                of_functions[function_of(case)] += own
                if outcome == "passed" and not started:
                    found[case] = Cost(own, self._shared_fixtures(case))
            return found

        return self._in_fork(measure)

    def callers(self, cases, functions):
        """Return for each case the indexes of the functions that it calls."""

        def observe():
            called, found = set(), {}

            def note(frame, event, argument):
                called.add(id(frame.f_code))

            threading.settrace(note)
            for case, following in zip(cases, [*cases[1:], None], strict=True):
                called.clear()
                sys.settrace(note)
                self._run(case, following)
                found[case] = {index for index, each in enumerate(functions) if id(each.__code__) in called}
            return found

        return self._in_fork(observe)

    def first_to_catch(self, mutant, cases):
        """Return the first case that fails with the mutant, or ``None``.

        A case counts only if it fails when it runs alone, and if it passes when the same functions are compiled
        again without the bug. That excludes tests that only notice the replacement of a function.
        """
        harmless = Mutant("", "", *((function, old, old or "pass") for function, old, _ in mutant.changes))
        while case := self._first_failure(mutant, cases):
            fails_alone = len(cases) == 1 or self._first_failure(mutant, [case])
            if fails_alone and not self._first_failure(harmless, [case]):
                return case
            cases = cases[cases.index(case) + 1 :]
        return None

    def _first_failure(self, mutant, cases):
        def search():
            with mutant.alive():
                for case, following in zip(cases, [*cases[1:], None], strict=True):
                    outcome = self._run(case, following)
                    if outcome in ("failed", "stopped"):  # after one test has hung, most others would hang too
                        return case if outcome == "failed" else None
            return None

        return self._in_fork(search) if cases else None

    def _run(self, case, following):
        self._reports.clear()
        self._config.hook.pytest_runtest_protocol(item=self.items[case], nextitem=self.items.get(following))
        if any("from pytest-timeout" in report.longreprtext for report in self._reports):
            return "stopped"
        outcomes = {report.outcome for report in self._reports}
        return next(outcome for outcome in ("failed", "skipped", "passed") if outcome in outcomes)

    def _skip(self, case, following):
        """The case goes through pytest all the same, because that tears down the fixtures of its file."""
        self.items[case].add_marker(pytest.mark.skip)
        self._run(case, following)

    def _shared_fixtures(self, case):
        names = self.items[case].fixturenames
        return {
            f"{owner}:{name}": seconds
            for (owner, name), seconds in self._fixture_costs.items()
            if name in names and case.startswith(owner)
        }

    def _in_fork(self, work):
        sys.stdout.flush()
        reading, writing = os.pipe()
        if not (child := os.fork()):
            try:
                self._config.pluginmanager.unregister(name="terminalreporter")
                self._config.option.tbstyle = "line"  # formatting a traceback takes longer than most tests
                with open(writing, "wb") as pipe:
                    pickle.dump(work(), pipe)
            except BaseException:  # noqa: BLE001 - the child must never return into pytest
                traceback.print_exc()
            os._exit(0)
        os.close(writing)
        with open(reading, "rb") as pipe:
            answer = pipe.read()
        os.waitpid(child, 0)
        assert answer, "a trial has crashed"
        return pickle.loads(answer)
