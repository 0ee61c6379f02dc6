"""The long tests that need only CPU time. CI runs them at the lowest priority, while the other tests wait."""

from __future__ import annotations

import signal

import pytest

__all__ = ["EXCEPTIONS", "PATHS", "is_simulated", "limit_cpu_time"]

PATHS = (
    "tests/dlm/bench/test_simulated_sickness_matrix.py",
    "tests/dlm/scenarios/",
    "tests/dlm/table/",
    "tests/dlm/testing/",
    "tests/manual/test_word_model.py",
    "tests/vsync/scenarios/",
    "tests/vsync/testing/",
)
#: These search for a given real time, so at a low priority they would check less.
EXCEPTIONS = (
    "tests/dlm/scenarios/test_diverged_tables.py",
    "tests/dlm/testing/test_workload.py",
    "tests/vsync/testing/test_simulator.py",
    "tests/vsync/testing/test_tools.py",
)


def is_simulated(item: pytest.Item) -> bool:
    """True if this is a long test whose result does not depend on real time."""
    marks = {mark.name for mark in item.iter_markers()}
    is_listed = item.nodeid.startswith(PATHS) and not item.nodeid.startswith(EXCEPTIONS)
    return is_listed and "long" in marks and not marks & {"live", "alone"}


def limit_cpu_time(item: pytest.Item, seconds: float) -> None:
    """Fail a test when it has used this much CPU time. This replaces the timer of pytest-timeout."""
    signal.signal(signal.SIGPROF, lambda *_: pytest.fail(f"timeout: more than {seconds:g} s of CPU time"))
    signal.setitimer(signal.ITIMER_PROF, seconds)
    item.cancel_timeout = lambda: signal.setitimer(signal.ITIMER_PROF, 0)
