"""The tests that need only CPU time. CI runs those that are not quick at the lowest priority, while others wait."""

from __future__ import annotations

import signal

import pytest

__all__ = ["EXCEPTIONS", "PATHS", "is_simulated", "is_simulated_file", "limit_cpu_time"]

PATHS = (
    "tests/corosync/test_veto.py",
    "tests/dlm/bench/test_simulated_sickness_matrix.py",
    "tests/dlm/node/",
    "tests/dlm/replication/",
    "tests/dlm/scenarios/",
    "tests/dlm/table/",
    "tests/dlm/testing/",
    "tests/manual/test_hard_moments.py",
    "tests/manual/test_word_model.py",
    "tests/manual/test_words.py",
    "tests/released/test_limits.py",
    "tests/repo/test_known_seeds.py",
    "tests/vsync/core/",
    "tests/vsync/quorum/",
    "tests/vsync/ring/",
    "tests/vsync/scenarios/",
    "tests/vsync/services/",
    "tests/vsync/testing/",
)
#: These wait for a thread or a process, or search for a given real time and would check less at a low priority.
EXCEPTIONS = (
    "tests/dlm/node/failures/test_fence_agent_config.py",
    "tests/dlm/node/requests/test_known_arguments.py",
    "tests/dlm/scenarios/test_diverged_tables.py",
    "tests/dlm/testing/test_workload.py",
    "tests/vsync/core/test_flight_recorder.py::test_a_core_that_fails_leaves_a_dump",
    "tests/vsync/services/groups/test_access.py::test_through_the_client",
    "tests/vsync/testing/test_ports.py",
    "tests/vsync/testing/test_simulator.py",
    "tests/vsync/testing/test_tools.py",
)


def is_simulated(item: pytest.Item) -> bool:
    """True if the result of this test does not depend on real time."""
    marks = {mark.name for mark in item.iter_markers()}
    is_listed = item.nodeid.startswith(PATHS) and not item.nodeid.startswith(EXCEPTIONS)
    return is_listed and not marks & {"live", "alone", "quick"}


def is_simulated_file(name: str, text: str) -> bool:
    """True if the name and the text of a file show that each of its tests is simulated or quick."""
    is_listed = name.startswith(PATHS) and not any(each.startswith(name) for each in EXCEPTIONS)
    return is_listed and "mark.live" not in text and "mark.alone" not in text


def limit_cpu_time(item: pytest.Item, seconds: float) -> None:
    """Fail a test when it has used this much CPU time. This replaces the timer of pytest-timeout."""
    signal.signal(signal.SIGPROF, lambda *_: pytest.fail(f"timeout: more than {seconds:g} s of CPU time"))
    signal.setitimer(signal.ITIMER_PROF, seconds)
    item.cancel_timeout = lambda: signal.setitimer(signal.ITIMER_PROF, 0)
