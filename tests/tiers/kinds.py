"""The plugin that assigns each test to a tier by its marks, for ``pytest --tier NAME``.

A test's cost never decides, so a new test runs where its author has put it, on every machine.
"""

import pytest

from tests.effort import ROOT

TIERS = ("gate", "simulators", "live")
#: The README's tests are the gate's cases in these places: the main job, and the pure core of both packages.
#: They need no optional package.
QUICK = tuple(
    f"tests/{place}"
    for place in (
        "live/test_main_job.py",
        *("vsync/core/", "vsync/quorum/", "vsync/ring/", "vsync/services/", "vsync/store/", "vsync/types/"),
        *("vsync/test_wire.py", "dlm/table/", "dlm/types/"),
    )
)


def is_about_timing(item):
    """A test that needs the machine for itself is always about timing."""
    return any(item.get_closest_marker(name) for name in ("timing", "alone"))


def is_live(item):
    return is_about_timing(item) or any(item.get_closest_marker(name) for name in ("live", "smoke"))


def is_long(item):
    """``long(except_every=3)`` leaves every third case of a matrix or a search in the gate, from the first on."""
    mark = item.get_closest_marker("long")
    if mark is None or not mark.kwargs:
        return mark is not None
    return max(item.callspec.indices.values()) % mark.kwargs["except_every"] != 0


def tier_of(item):
    if item.get_closest_marker("smoke"):
        if is_about_timing(item):
            raise pytest.UsageError(f"{item.nodeid} cannot be in the gate, because it is about timing")
    elif is_live(item):
        return "live"
    elif is_long(item):
        return "simulators"
    return "gate"


def pytest_configure(config):
    """Without a path or a selection of its own, pytest runs the gate."""
    option = config.option
    if config.args_source is not pytest.Config.ArgsSource.TESTPATHS:
        return
    if not (option.tier or option.markexpr or option.keyword):
        option.tier = "gate"
    if option.markexpr == "quick":
        config.args = [str(ROOT / place) for place in QUICK]


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """This runs before ``-m`` selects."""
    for item in items:
        if item.nodeid.startswith(QUICK) and tier_of(item) == "gate":
            item.add_marker(pytest.mark.quick)
    if tier := config.option.tier:
        config.hook.pytest_deselected(items=[item for item in items if tier_of(item) != tier])
        items[:] = [item for item in items if tier_of(item) == tier]
