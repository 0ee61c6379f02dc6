"""Newer Pythons. Where a signal can strike, what a fork does, and the sizes of objects differ between versions."""

from functools import partial

import pytest

from tests.effort import ROOT
from tests.tiers.project import installed, passes

pytestmark = [pytest.mark.live, pytest.mark.timeout(1800)]

with_both_timers = pytest.mark.parametrize(
    "marks", ["not timing and not alone", pytest.param("timing", marks=pytest.mark.timing)], ids=["calm", "timing"]
)


@pytest.fixture
def on_newest():
    return partial(passes, python=installed("newest/bin/python"))


def test_the_quick_tests(on_newest):
    on_newest("-m", "quick")


def test_all_tests_are_collected_without_optional_packages(on_newest):
    on_newest("--collect-only", "tests", FAIL_ON_SKIP="")


@with_both_timers
def test_the_sessions(on_newest, marks):
    on_newest("tests/dlm/client/session/scenarios", "-k", "not restarts", "-m", marks)


@with_both_timers
def test_forks(on_newest, marks):
    files = [path for top in ("vsync", "dlm") for path in sorted(ROOT.glob(f"tests/{top}/**/test_*.py"))]
    forking = [path for path in files if "os.fork" in path.read_text()]
    on_newest(
        "-m", f"not long and {marks}", "-k", "fork or child or findings", *forking, "tests/fuzz/test_findings.py"
    )


def test_the_sizes_of_objects(on_newest):
    on_newest("tests/dlm/table/names/test_packing_memory.py", "tests/dlm/node/locks/test_lock_shares_memory.py")


def test_callers_are_told_apart(on_newest):
    """The library identifies them by frames and contexts."""
    on_newest("-m", "not live", "tests/dlm/client/session/owners", PYTHONPATH=str(installed("newest-extras")))


@pytest.mark.parametrize("name", ["python3.12", "python3.13", "python3.14", "newest"])
def test_callers_write_to_tls_themselves(name):
    passes("tests/vsync/ipc/remote/test_shared_tls.py", python=installed(f"{name}/bin/python"))
