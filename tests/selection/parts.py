"""The plugin behind ``pytest --part NAME`` and ``pytest -m quick``. A part is the gate or a group."""

import os

import pytest

from tests.selection import gate
from tests.selection.groups import GROUPS, group_of
from tests.selection.record import file_of

PARTS = ("gate", *GROUPS)
MAIN_JOB = "tests/live/test_main_job.py"  #: the only file whose tests are marked ``quick`` by hand


def parts_of(items):
    """Return the parts in which each item runs. A file that depends on the seed runs whole in its group."""
    gated = gate.in_gate(items)
    found = {item: {"gate"} if item in gated else set() for item in items}
    for item in items:
        depends_on_seed = hasattr(item.module, "FRESH_SEED") or hasattr(item.module, "sample")
        if item not in gated or depends_on_seed:
            found[item] |= {group_of(file_of(item.nodeid))} - {None}
    return found


def quick_files(config):
    """Return the files that have quick tests.

    Each worker of xdist collects all of them, and in a fresh clone compiling them takes a large part of the run.
    Every second worker therefore begins at the other end, and then finds the second half in Python's cache.
    """
    files = [str(config.rootpath / name) for name in (MAIN_JOB, *sorted(set(map(file_of, gate.quick_functions()))))]
    is_second = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw")) % 2
    return files[::-1] if is_second else files


def pytest_configure(config):
    if config.option.markexpr == "quick" and config.args_source is pytest.Config.ArgsSource.TESTPATHS:
        config.args = quick_files(config)


def pytest_ignore_collect(collection_path, config):
    """Do not import the files of other groups, because every worker of xdist would."""
    if not (config.option.part and collection_path.match("test_*.py")):
        return None
    group = group_of(os.path.relpath(collection_path, config.rootpath))
    return None if config.option.part in ("gate", group) else True


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(config, items):
    """This must see all cases of a file in their written order, so it runs before ``-m`` and ``-k`` select."""
    for item in filter(gate.is_quick, items):
        item.add_marker(pytest.mark.quick)
    if config.option.markexpr == "quick":  # all workers need the same order, and the main job takes longest
        items.sort(key=lambda item: (not item.nodeid.startswith(MAIN_JOB), item.path))
    is_whole_gate = config.option.part == "gate" and config.args_source is pytest.Config.ArgsSource.TESTPATHS
    if is_whole_gate and (missing := gate.missing_additions(items)):
        raise pytest.UsageError(f"{gate.ADDITIONS} names cases that do not exist: {missing}")
    if part := config.option.part:
        parts = parts_of(items)
        config.hook.pytest_deselected(items=[item for item in items if part not in parts[item]])
        items[:] = [item for item in items if part in parts[item]]
