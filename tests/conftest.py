"""Options of the whole suite."""

from __future__ import annotations

import fcntl
import gc
import os
import pickle
import re
import shutil
import signal
from collections import Counter
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests import forking, timers
from tests.effort import THOROUGH, source_seed
from tests.quick.listing import is_listed, listed_files
from tests.simulated import PATHS, is_simulated, is_simulated_file, limit_cpu_time

# Every run tries the same examples, so a failure repeats. ``--hypothesis-profile=search`` draws new ones.
# Hypothesis judges no times, as they depend on the load of the machine.
settings.register_profile("search", deadline=None, derandomize=False, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("repeat", settings.get_profile("search"), derandomize=True, database=None)
settings.load_profile("repeat")

SEEDS = "seeds"  #: the property of a test's report that says which seeds it ran (``tests/seeds.py``)
MAIN_JOB = "tests/live/test_main_job.py"  #: the only file whose tests are marked ``quick`` by hand
LARGE_MATRIX = 10  #: a test function with fewer cases always runs all of them
ALL_LONG = re.compile(r"^pytestmark = (\[[^]]*)?pytest\.mark\.long\b", re.MULTILINE)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options of the suite."""
    parser.addoption("--rotate", action="store_true", help="run a sample of large matrices and of benchmarks")
    parser.addoption("--fork", action="store_true", help="start daemons and commands faster (tests/forking.py)")
    parser.addoption("--rewrite", action="store_true", help="write the transcripts anew; read the diff")


def pytest_configure(config: pytest.Config) -> None:
    """Ctrl-C works in all that tests start, also where a shell began this in the background, with it ignored."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)
    config.pluginmanager.register(timers)
    if config.option.fork and not THOROUGH:
        forking.install()
    if config.option.markexpr == "simulated":
        gc.set_threshold(50_000)  # frequent collections would scan the same simulated clusters again and again
    if config.option.markexpr == "quick" and config.args_source is pytest.Config.ArgsSource.TESTPATHS:
        config.args = quick_files(config)


def quick_files(config: pytest.Config) -> list[str]:
    """Return the files that have quick tests.

    Each worker of xdist collects all of them, and in a fresh clone compiling them takes a large part of the run.
    Every second worker therefore begins at the other end, and then finds the second half in Python's cache.
    """
    files = [
        str(config.rootpath / name) for name in (MAIN_JOB, *listed_files()) if (config.rootpath / name).exists()
    ]
    is_second = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) % 2
    return files[::-1] if is_second else files


@pytest.hookimpl(wrapper=True)
def pytest_collection():
    """Hide what pytest keeps from the garbage collector: scanning it takes time, and stops embedded nodes."""
    gc.disable()
    try:
        return (yield)
    finally:
        gc.freeze()
        gc.enable()


@pytest.fixture(autouse=True)
def no_signal_stays_blocked():
    """The daemons of all later tests would inherit that, and never hear SIGTERM."""
    before = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    yield
    assert signal.pthread_sigmask(signal.SIG_SETMASK, before) <= before


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import a file whose marks leave nothing for this selection: every worker of xdist would."""
    if not collection_path.match("test_*.py"):
        return None
    expression = config.option.markexpr
    if not expression or " or " in expression or "(" in expression:
        return None
    terms, text = set(expression.split(" and ")), collection_path.read_text()
    name = os.path.relpath(collection_path, config.rootpath)
    wants_only_real_time = "not simulated" in terms and terms & {"long", "not quick"}
    has_nothing = (
        ("not long" in terms and ALL_LONG.search(text))
        or ("long" in terms and "long" not in text)
        or ("alone" in terms and "mark.alone" not in text)
        or ("simulated" in terms and not (name.startswith(PATHS) or "mark.simulated" in text))
        or (wants_only_real_time and is_simulated_file(name, text))
    )
    return True if has_nothing else None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Assign the marks ``quick`` and ``simulated``, and draw the samples of ``--rotate``."""
    for item in items:
        if is_listed(item.nodeid) and not item.get_closest_marker("long"):
            item.add_marker(pytest.mark.quick)
        elif is_simulated(item):
            item.add_marker(pytest.mark.simulated)
    if config.option.markexpr == "quick":  # all workers need the same order, and the main job takes longest
        items.sort(key=lambda item: (not item.nodeid.startswith(MAIN_JOB), item.path))
    if config.option.rotate and not THOROUGH:
        resting = not_drawn(items, source_seed())
        config.hook.pytest_deselected(items=list(resting))
        items[:] = [item for item in items if item not in resting]


def pytest_timeout_set_timer(item: pytest.Item, settings) -> bool | None:
    """Count CPU time in the selection ``simulated``, because it may have to wait for an idle CPU."""
    if item.config.option.markexpr != "simulated":
        return None
    limit_cpu_time(item, settings.timeout)
    return True


def not_drawn(items: list[pytest.Item], seed: int) -> set[pytest.Item]:
    """Return the items that this seed leaves out: cases of large ``rotating`` matrices, and some benchmarks."""
    groups: dict[tuple[str, int], list[pytest.Item]] = {}
    cases = Counter(item.nodeid.partition("[")[0] for item in items)
    for item in items:
        function = item.nodeid.partition("[")[0]
        rotating = not item.get_closest_marker("quick") and item.get_closest_marker("rotating")
        if bench := item.get_closest_marker("bench"):
            groups.setdefault((str(item.path), bench.args[0]), []).append(item)
        elif rotating and cases[function] >= LARGE_MATRIX:
            groups.setdefault((function, rotating.args[0]), []).append(item)
    return {
        item
        for (_, stride), group in groups.items()
        for number, item in enumerate(group)
        if (number + seed) % min(stride, len(group))
    }


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    return failed_if_skipped((yield))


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
    """Print the seeds, even if all tests passed, so that a run can be repeated from its log."""
    reports = [r for kind in ("passed", "failed") for r in terminalreporter.stats.get(kind, ())]
    lines = [str(value) for r in reports if r.when == "call" for name, value in r.user_properties if name == SEEDS]
    if lines:
        terminalreporter.section("simulated")
        for line in lines:
            terminalreporter.line(line)
    terminalreporter.line(f"TEST_SEED={source_seed()}")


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
