"""Options of the whole suite."""

from __future__ import annotations

import fcntl
import gc
import os
import pickle
import re
import shutil
import signal
import time

import pytest
from hypothesis import HealthCheck, settings

from tests import forking, timers
from tests.effort import FRESH_SEED, THOROUGH
from tests.stalls import DelayWatch, Staller
from tests.tiers import kinds, no_daemons

# Every run tries the same examples, so a failure repeats. ``--hypothesis-profile=search`` draws new ones.
# Hypothesis judges no times, as they depend on the load of the machine.
settings.register_profile("search", deadline=None, derandomize=False, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("repeat", settings.get_profile("search"), derandomize=True, database=None)
settings.load_profile("repeat")

THOROUGH_TIMEOUT_FACTOR = 10  #: thorough searches do up to thirty times the usual work
_BEGAN = pytest.StashKey[float]()


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options of the suite."""
    parser.addoption("--tier", choices=kinds.TIERS, help="run only this tier; without a path, the default is gate")
    parser.addoption(
        "--stall", type=float, metavar="SECONDS", help="pause a daemon in each live test with calm timers"
    )
    parser.addoption("--fork", action="store_true", help="start daemons and commands faster (tests/forking.py)")
    parser.addoption("--rewrite", action="store_true", help="write the transcripts again; read the diff")


def pytest_configure(config: pytest.Config) -> None:
    # A shell ignores Ctrl-C in a background job, and the programs that tests start would inherit that.
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    os.environ["TZ"] = "UTC"  # daily jobs follow the zone of their host
    time.tzset()
    option, register = config.option, config.pluginmanager.register
    is_worker = hasattr(config, "workerinput")
    register(timers)
    register(kinds)
    register(no_daemons)
    if not is_worker and not option.collectonly:
        register(DelayWatch())
    if option.stall:
        register(Staller(option.stall))
    if option.fork and not THOROUGH:
        forking.install()


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Hide what pytest keeps from the garbage collector: scanning it takes time, and stops embedded nodes."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture(scope="module", autouse=True)
def short_collections():
    """Likewise hide what each file leaves behind. One of them even undoes the freezing, which it tests."""
    yield
    gc.collect()
    gc.freeze()


def timeout_of(item: pytest.Item) -> pytest.Mark:
    return item.get_closest_marker("timeout") or pytest.mark.timeout(float(item.config.getini("timeout") or 0)).mark


def pytest_itemcollected(item: pytest.Item) -> None:
    """A timeout is there to end a test that hangs, so it grows with the work. Deadlines inside a test do not."""
    if THOROUGH:
        usual = timeout_of(item)
        item.add_marker(pytest.mark.timeout(usual.args[0] * THOROUGH_TIMEOUT_FACTOR, **usual.kwargs), append=False)


@pytest.fixture(autouse=True)
def no_signal_stays_blocked():
    """The daemons of all later tests would inherit that, and never hear SIGTERM."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    yield
    assert signal.pthread_sigmask(signal.SIG_SETMASK, before) <= before


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item, call: pytest.CallInfo):
    report, began = (yield), item.stash.setdefault(_BEGAN, call.start)
    # The timeout is an exception, which a ``with`` block may replace by one that the test expects.
    if report.passed and call.when == "call" and 0 < timeout_of(item).args[0] <= call.stop - began:
        report.outcome, report.longrepr = "failed", "the test has passed only after its timeout"
    return failed_if_skipped(report)


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report():
    return failed_if_skipped((yield))


def failed_if_skipped(report):
    """With ``FAIL_ON_SKIP=1`` a skipped test or file fails, unless its reason matches ``$EXPECTED_SKIPS``."""
    if os.environ.get("FAIL_ON_SKIP") and report.skipped and not hasattr(report, "wasxfail"):
        reason, expected = report.longrepr[2].removeprefix("Skipped: "), os.environ.get("EXPECTED_SKIPS")
        if not (expected and re.search(expected, reason)):
            report.outcome, report.longrepr = "failed", f"unexpected skip: {reason}"
    return report


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Print the seed, even if all tests passed, so that a run can be repeated from its log."""
    terminalreporter.line(f"TEST_SEED={FRESH_SEED}")


@pytest.fixture(scope="session")
def made_once(tmp_path_factory, pytestconfig):
    """A function that shares an expensive result between the workers of xdist, which a session fixture does not."""
    base = tmp_path_factory.getbasetemp()
    shared = base.parent if hasattr(pytestconfig, "workerinput") else base

    def made_once(name, make):
        directory, result = shared / name, shared / f"{name}.pickle"
        with (shared / f"{name}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not result.exists():
                shutil.rmtree(directory, ignore_errors=True)  # an earlier attempt may have failed
                directory.mkdir()
                result.write_bytes(pickle.dumps(make(directory)))
            return pickle.loads(result.read_bytes())

    return made_once


@pytest.fixture
def only_own_log(caplog, monkeypatch):
    """For simulations: ignore what the background threads of earlier tests still log."""
    monkeypatch.setattr(caplog.handler, "filters", [lambda record: record.threadName == "MainThread"])
