"""When ``loss-heavy`` takes a report of ``vsync check`` to name a host."""

import pytest

from tests.lab.lock_bench.faults.heavy_loss import names_host


@pytest.mark.parametrize(
    ("level", "cause", "named"),
    [("warning", "c loses packets", True), ("ok", "c loses packets", False), ("critical", "clock", False)],
)
def test_only_a_warning_with_the_whole_name_counts(level, cause, named):
    assert names_host({"findings": [{"level": level, "cause": cause}]}, "c") == named
