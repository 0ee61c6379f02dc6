"""Options of the whole suite."""

from __future__ import annotations

import gc
import re
import signal
import zlib
from pathlib import Path

import pytest
from hypothesis import HealthCheck, settings

from tests.effort import THOROUGH, commit_seed

# Every run tries the same examples, so a failure repeats. ``--hypothesis-profile=search`` draws new ones.
# Hypothesis judges no times, as they depend on the load of the machine.
settings.register_profile("search", deadline=None, derandomize=False, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile("repeat", settings.get_profile("search"), derandomize=True, database=None)
settings.load_profile("repeat")

SEEDS = "seeds"  #: the property of a test's report that says which seeds it ran (``tests/seeds.py``)
ALL_LONG = re.compile(r"^pytestmark = (\[[^]]*)?pytest\.mark\.long\b", re.MULTILINE)


def pytest_addoption(parser: pytest.Parser) -> None:
    """Add the options of the suite."""
    parser.addoption("--rotate", action="store_true", help="leave out the rotating cases of other commits")
    parser.addoption("--rewrite", action="store_true", help="write the transcripts anew; read the diff")


def pytest_configure(config: pytest.Config) -> None:
    """Ctrl-C works in all that tests start, also where a shell began this in the background, with it ignored."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_collection_finish() -> None:
    """Hide what pytest keeps from the collector: scanning it takes time, and stops embedded nodes."""
    gc.freeze()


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
    if config.option.markexpr == "not long":
        return bool(ALL_LONG.search(collection_path.read_text())) or None
    return (config.option.markexpr == "alone" and "mark.alone" not in collection_path.read_text()) or None


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Put most ``sampled`` cases into the second selection. A case's own name decides, so a new one moves none."""
    for item in items:
        if (sampled := item.get_closest_marker("sampled")) and zlib.crc32(item.name.encode()) % sampled.args[0]:
            item.add_marker(pytest.mark.long)
    if config.option.rotate and not THOROUGH:
        resting = of_other_commits(items, commit_seed())
        config.hook.pytest_deselected(items=list(resting))
        items[:] = [item for item in items if item not in resting]


def of_other_commits(items: list[pytest.Item], commit: int) -> set[pytest.Item]:
    """Return the ``rotating`` items that have no turn at this commit. Of those that take turns, one always runs."""
    rounds: dict[tuple[str, int], dict[str, list[pytest.Item]]] = {}
    for item in items:
        if (rotating := item.get_closest_marker("rotating")) and item.get_closest_marker("long"):
            test, file = item.nodeid.partition("[")[0], item.nodeid.partition("::")[0]
            folder = file.rpartition("/")[0]
            units = {"cases": (test, item.nodeid), "tests": (file, item.nodeid), "files": (folder, file)}
            units["suite"] = "", test
            among, unit = units[rotating.kwargs.get("of", "cases")]
            rounds.setdefault((among, rotating.args[0]), {}).setdefault(unit, []).append(item)
    return {
        item
        for (_, every), turns in rounds.items()
        for number, turn in enumerate(turns.values())
        if (number + commit) % min(every, len(turns))
        for item in turn
    }


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter) -> None:
    """Which seeds were simulated, also when all went well: whoever reads a log can run them again."""
    reports = [r for kind in ("passed", "failed") for r in terminalreporter.stats.get(kind, ())]
    lines = [str(value) for r in reports if r.when == "call" for name, value in r.user_properties if name == SEEDS]
    if lines:
        terminalreporter.section("simulated")
        for line in lines:
            terminalreporter.line(line)
