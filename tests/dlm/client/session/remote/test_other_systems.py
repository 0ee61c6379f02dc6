"""What works on a simulated macOS, and what is refused clearly."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.live, pytest.mark.long]

REMOTE = """
import asyncio, dlm, dlm.cli, vsync, vsync.cli
from dlm import *
from vsync import *

async def with_asyncio():
    async with dlm.AsyncClient() as locks, locks.lock("laptop/task", timeout=60) as held:
        assert held.valid
asyncio.run(with_asyncio())

with vsync.connect() as client, client.join("laptop") as group:
    for size in (1, 20_000, 200_000):
        group.send(bytes(size))
        assert next(event for event in group if isinstance(event, vsync.Message)).data == bytes(size)

assert vsync.cli.run(["status"]) == 0
locks = dlm.connect()
held = locks.acquire("laptop/thread", timeout=60)
assert held.valid
sys.setswitchinterval(60)  # no other thread renews the lease before the check
sleep_machine(3600)
assert not held.valid
sys.setswitchinterval(0.005)
sys.exit(dlm.cli.main(["ls"]))
"""

USER_TESTS = """
import dlm, pytest

def test_memory(dlm_cluster):
    with dlm.connect() as locks, locks.election("e").campaign(60) as term:
        dlm_cluster.stop("a")
        dlm_cluster.restart("a")
        dlm_cluster.settle()
        assert term.valid
    held = dlm_cluster.connect("c").acquire("x", keep=False, cache=True)
    dlm_cluster.partition("c")
    dlm_cluster.settle()
    assert not held.valid
    assert dlm_cluster.connect("b").acquire("x", timeout=60).fence > held.fence

def test_daemons(request):
    with pytest.raises(ValueError, match="needs Linux"):
        request.getfixturevalue("dlm_daemons")
"""


@pytest.fixture
def run(tmp_path):
    def run(program, *arguments, platform="darwin", **variables):
        command = [sys.executable, Path(__file__).with_name("other_system.py"), platform, program, *arguments]
        environment = os.environ | {"VSYNC_URL": f"unix://{tmp_path}/none"} | variables
        return subprocess.run(command, env=environment, cwd=tmp_path, capture_output=True, text=True, timeout=90)

    return run


def test_remote_clients_work_and_their_leases_expire_during_sleep(site, run):
    done = run(REMOTE, VSYNC_URL=site.url("a"))
    assert done.returncode == 0, done.stderr


def test_the_cluster_in_memory_works(run, tmp_path):
    (tmp_path / "test_user.py").write_text(USER_TESTS)
    (temporary := tmp_path / ("long" * 20)).mkdir()
    program = "import pytest; pytest.main(['-p', 'pytest_dlm'])"
    done = run(program, TMPDIR=str(temporary), PYTEST_DISABLE_PLUGIN_AUTOLOAD="1")
    assert " 2 passed" in done.stdout, done.stdout + done.stderr


@pytest.mark.parametrize(
    "call", ["dlm.connect(patience=float('inf'))", "asyncio.run(dlm.AsyncClient(patience=float('inf')).open())"]
)
def test_a_system_without_a_suitable_clock_is_refused(site, run, call):
    program = f"import asyncio, dlm\ntry: {call}\nexcept dlm.ConfigError as error: print(error)"
    done = run(program, platform="freebsd14", VSYNC_URL=site.url("a"))
    assert "clock that runs while the machine sleeps" in done.stdout, done.stderr


@pytest.mark.parametrize(
    "command",
    [
        "vsync.daemon -c none.toml",
        "dlm.cli run x -- true",
        "vsync.cli demo",
        "vsync.cli init --dir node --address 127.0.0.1:0",
        "vsync.cli join --dir node x",
    ],
)
def test_commands_that_need_linux_say_so(run, command, tmp_path):
    module, *arguments = command.split()
    done = run(f"from {module} import main; sys.exit(main())", *arguments)
    assert done.returncode != 0
    assert "needs Linux" in done.stderr
    assert "Traceback" not in done.stderr
    assert list(tmp_path.iterdir()) == []


ON_WINDOWS = """
import asyncio, dlm, pytest_dlm, vsync
from dlm import *
from vsync import AsyncReplica, AsyncReplicatedDict, Replica, ReplicatedDict

locks = dlm.Client(patience=float('inf'))
job = locks.synchronized("job")(lambda: None)
for connect in (
    job, dlm.connect, dlm.Lockspace, vsync.connect,
    lambda: asyncio.run(dlm.AsyncClient().open()), lambda: asyncio.run(vsync.AsyncClient().open()),
):
    try:
        connect()
    except (dlm.ConfigError, vsync.ConfigError) as error:
        print(error)
"""


@pytest.mark.parametrize("url", [{}, {"VSYNC_URL": "vsync://127.0.0.1:1?key=none"}], ids=["local", "remote"])
def test_on_windows_a_program_can_be_imported_and_connecting_points_to_wsl(run, url):
    done = run(ON_WINDOWS, platform="win32", **url)
    assert (done.returncode, done.stderr) == (0, "")
    assert ["WSL" in line for line in done.stdout.splitlines()] == [True] * 6
