"""Short programs pay for every module that they import. ``tests.lab.lock_bench.compare`` measures the time."""

import json
import pickle
import subprocess
import sys
from importlib import import_module

import pytest

import dlm
from tests.timers import LiveCluster

#: Each of these takes a millisecond or more, and a program that only takes a lock needs none of them.
COSTLY = {
    "asyncio", "click", "cryptography", "difflib", "hashlib", "pathlib", "rich", "shutil", "ssl", "structlog",
    "zmq", "dlm.node", "dlm.table", "vsync.types.node_list", "vsync.service", "vsync.types.settings",
    "vsync.types.views", "dlm.client.aio", "tzlocal", "zoneinfo",
}  # fmt: skip
FIRST_LOCK = "import dlm\nwith dlm.connect(sys.argv[1]) as locks, locks.lock('name', timeout=60): pass"
RUN = "from dlm.cli import main\nassert main(['--url', sys.argv[1], 'run', '--once-per', '1h', 'x', 'true']) == 0"


def output_of(program, *arguments):
    return subprocess.check_output([sys.executable, "-c", program, *arguments])


def imported_by(program, *arguments):
    report = "loaded = set(sys.modules) - before\nimport json\nprint(json.dumps(sorted(loaded)))"
    start = "import logging, sys\nbefore = set(sys.modules)"  # in Python 3.15, logging itself imports pathlib
    return set(json.loads(output_of(f"{start}\n{program}\n{report}", *arguments)))


def test_import_dlm_loads_no_costly_module():
    assert not imported_by("import dlm") & COSTLY


def own(modules):
    return {name for name in modules if name.partition(".")[0] in ("dlm", "vsync")}


@pytest.mark.live
@pytest.mark.long
def test_the_cost_is_not_moved_to_the_first_lock():
    with LiveCluster(1) as cluster:
        modules = imported_by(FIRST_LOCK, cluster["a"].url)
        assert not modules & COSTLY
        assert own(modules) == own(imported_by("import dlm"))
        assert not imported_by(RUN, cluster["a"].url) & COSTLY


def test_names_that_are_imported_late_behave_like_the_others():
    program = """if True:
        import pickle, sys, typing
        import dlm

        assert set(dlm.__all__) <= set(dir(dlm))
        assert not hasattr(dlm, "Wherefore") and not hasattr(dlm.recipes, "Wherefore")
        assert pickle.loads(bytes.fromhex(sys.argv[1])) is dlm.AsyncLock
        assert typing.get_type_hints(dlm.Client.counter)["return"] is dlm.Counter
        from dlm import *
    """
    output_of(program, pickle.dumps(dlm.AsyncLock).hex())


def test_import_dlm_leaves_the_import_system_alone():
    program = """if True:
        import builtins, sys

        def import_system():
            return [*sys.meta_path, *sys.path_hooks, *sys.path, builtins.__import__]

        before = import_system()
        from dlm import *
        assert import_system() == before
    """
    output_of(program)


@pytest.mark.parametrize(("program", "name"), [("dlm", "ls"), ("vsync", "status")])
def test_a_command_imports_no_other_command(program, name):
    commands = import_module(f"{program}.cli").command_lines()[program].commands
    others = {each.callback.__module__ for each in commands.values()} - {f"{program}.cli.{name}"}
    main = "from dlm.cli import main" if program == "dlm" else "from vsync.cli import run as main"
    quiet = "with contextlib.redirect_stdout(None):"
    modules = imported_by(f"import contextlib\n{main}\n{quiet} assert main([{name!r}, '--help']) == 0")
    assert modules & others == {f"{program}.cli.commands"}
    assert not modules & {
        "asyncio",
        "dlm.table",
        "sqlite3",
        "ssl",
        "vsync.types.node_list",
        "vsync.replicas",
        "zmq",
    }
