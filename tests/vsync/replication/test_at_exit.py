"""A program exits without closing its replicas."""

import subprocess
import sys

import pytest

import vsync
from tests.timers import LiveCluster
from tests.vsync.memory_nodes import WAIT

pytestmark = pytest.mark.live

PREAMBLE = """
import asyncio, atexit, os, sys, threading, time, vsync
url, name, path = sys.argv[1:]
def open_dict(name=name, **options):
    return vsync.ReplicatedDict(vsync.connect(url), name, snapshot=path, **options)
async def open_and_write():
    shared = await vsync.AsyncReplicatedDict(await vsync.AsyncClient(url).open(), name, snapshot=path).open()
    await shared.set("k", 1)
    return shared
"""
PROGRAMS = {
    "threads": "open_dict()['k'] = 1",
    "submitted": "open_dict().submit('k', 1)",
    "exception": "open_dict()['k'] = 1; sys.excepthook = lambda *_: None; 1 / 0",
    "closed client": """
with vsync.connect(url) as client:
    vsync.ReplicatedDict(client, name, snapshot=path)["k"] = 1
""",
    "earlier exit handler": """
atexit.register(lambda: shared.set("k", 1))
shared = open_dict()
""",
    "no new threads": """
open_dict()["k"] = 1
def refuse(_):
    raise RuntimeError("can't create new thread at interpreter shutdown")
threading.Thread.start = refuse
""",
    "forked child": """
shared = open_dict()
shared["k"] = 0
if not os.fork():
    sys.exit()
assert os.wait()[1] == 0
assert open(path, "rb").read(29).endswith(b"used")
shared["k"] = 1
""",
    "asyncio.run": "asyncio.run(open_and_write())",
    "stopped loop": """
loop = asyncio.new_event_loop()
loop.run_until_complete(open_and_write())
async def must_not_continue():
    print("a task has continued", file=sys.stderr)
task = loop.create_task(must_not_continue())
""",
    "closed loop": """
loop = asyncio.new_event_loop()
loop.set_exception_handler(lambda *_: None)  # for the pending task
loop.run_until_complete(open_and_write())
loop.close()
""",
    "loop in a thread": """
loop = asyncio.new_event_loop()
threading.Thread(target=loop.run_forever, daemon=True).start()
asyncio.run_coroutine_threadsafe(open_and_write(), loop).result()
""",
}


@pytest.fixture(scope="module")
def url():
    with LiveCluster(1) as cluster:
        yield cluster["a"].url


def run(program, url, path):
    command = [sys.executable, "-W", "ignore", "-c", PREAMBLE + program, url, path.parent.name, path]
    return subprocess.run(command, capture_output=True, text=True, timeout=2 * WAIT, check=False)


def entries(url, path, suffix=""):
    with (
        vsync.connect(url) as client,
        vsync.ReplicatedDict(client, path.parent.name + suffix, snapshot=path) as shared,
    ):
        return shared.copy(timeout=WAIT)


@pytest.mark.parametrize("kind", PROGRAMS)
def test_a_normal_exit_saves_the_snapshot(url, tmp_path, kind):
    result = run(PROGRAMS[kind], url, tmp_path / "snapshot")
    assert (result.returncode, result.stderr) == (int(kind == "exception"), "")
    assert entries(url, tmp_path / "snapshot") == {"k": 1}


def test_the_exit_waits_for_an_apply_in_progress(url, tmp_path):
    program = """
state, has_begun = [], threading.Event()
def apply(data):
    state.append(b"half")
    has_begun.set()
    time.sleep(0.2)
    state[-1] = data
replica = vsync.Replica(vsync.connect(url), name, apply=apply, save=state.copy, load=len, snapshot=path)
replica.submit(b"whole")
has_begun.wait()
"""
    assert run(program, url, tmp_path / "snapshot").stderr == ""
    assert (tmp_path / "snapshot").read_bytes()[:-32].endswith(b"whole")


@pytest.mark.long
def test_a_callback_that_hangs_prevents_neither_the_exit_nor_the_other_saves(url, tmp_path):
    program = """
from vsync.replication import at_exit
at_exit.EXIT_S, has_begun = 5, threading.Event()
open_dict(name + "-hung", on_change=lambda *_: has_begun.set() or time.sleep(1000)).submit("k", 1)
has_begun.wait()
open_dict()["k"] = 1
"""
    (path := tmp_path / "snapshots").mkdir()
    result = run(program, url, path)
    assert (result.returncode, "is not saved" in result.stderr) == (0, True)
    assert entries(url, path) == {"k": 1}
    with pytest.raises(vsync.StateLost):
        entries(url, path, "-hung")
