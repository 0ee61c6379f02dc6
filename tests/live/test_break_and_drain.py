"""``dlm break`` and ``vsync drain`` with real daemons and processes."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

import dlm
import dlm.cli
from dlm.cli import main as dlm_main
from tests.live.programs import python
from tests.timers import LiveCluster
from tests.waiting import until
from vsync import cli

pytestmark = [pytest.mark.live, pytest.mark.long]

LONG_S = 60
#: Its event loop is blocked, so it reads no push before it has looked at its locks.
STOPPING = """
import asyncio, dlm, os, signal, sys, vsync.ipc.socket_channel
vsync.ipc.handshake.POSSIBLE &= sys.argv[2] == "marks"
async def main():
    async with dlm.AsyncClient(sys.argv[1]) as locks:
        held, other = await locks.acquire("stopped"), await locks.acquire("other")
        print(locks._latest_session.channel.shared is not None, flush=True)
        os.kill(os.getpid(), signal.SIGSTOP)
        print(held.valid, other.valid, await other.wait_valid(60), held.lost.reason)
asyncio.run(main())
"""


@pytest.fixture(scope="module")
def cluster():
    with LiveCluster(2) as made:
        yield made


@pytest.fixture
def locks(cluster):
    with closing(dlm.connect(cluster["b"].url, name="rival")) as client:
        yield client


@pytest.fixture
def holder(cluster):
    with closing(dlm.connect(cluster["a"].url, name="holder", patience=0)) as client:
        yield client


@pytest.mark.smoke
def test_the_command_breaks_one_reader_or_all(cluster, locks, holder, capsys):
    told = []
    readers = [
        each.acquire("read", "PR", on_lost=lambda _, why: told.append(why)) for each in (locks, locks, holder)
    ]
    command = ["--url", cluster["b"].url, "break", "read"]
    assert dlm_main([*command, "--fence", str(readers[0].fence)]) == 0
    assert f"took 'read' from process {os.getpid()} (rival) of node b" in capsys.readouterr().out
    assert [each.valid for each in readers] == [False, True, True]
    assert dlm_main([*command, "--json"]) == 0
    assert len(json.loads(capsys.readouterr().out)["broken"]) == 2
    assert dlm_main(command) == 1
    until(lambda: told == ["broken"] * 3, "the callbacks", LONG_S)


@pytest.mark.parametrize("way", ["marks", "lease"])
def test_a_stopped_holder_never_finds_its_lock_valid(cluster, locks, way):
    with python("-c", STOPPING, cluster["a"].url, way) as process:
        marks = process.stdout.readline().strip()
        os.waitpid(process.pid, os.WUNTRACED)
        (former,) = locks.break_lock("stopped")
        with locks.lock("stopped", timeout=0) as held:
            assert (former.pid, held.fence > former.fence) == (process.pid, True)
            assert locks.try_lock("other") is None
            process.send_signal(signal.SIGCONT)
            assert process.stdout.readline() == f"False {marks} True broken\n"


def test_one_part_of_a_multi_lock_by_asyncio(cluster, holder):
    async def break_twice():
        async with dlm.AsyncClient(cluster["b"].url) as locks:
            return [len(await locks.break_lock("one")) for _ in range(2)]

    held = holder.all("one", "two").acquire()
    assert asyncio.run(break_twice()) == [1, 0]
    assert (held.valid, held["one"].valid, held["two"].valid) == (False, False, True)
    with pytest.raises(dlm.LockLost, match="broken"):
        held.release()
    assert holder.show("two", fresh=True) is None


def test_the_command_of_dlm_run_has_ended_before_the_lock_is_free(cluster, locks):
    with python("-m", "dlm", "run", "-u", cluster["a"].url, "job", "sh", "-c", "echo $$; exec sleep 99") as run:
        pid = int(run.stdout.readline())
        assert locks.break_lock("job")
        assert not os.path.exists(f"/proc/{pid}")
        assert run.wait(LONG_S) == 76


def advice_of_check(url, capsys):
    cli.run(["check", "--json", "--max-wait", "1", "--url", url])
    waits = [each for each in json.loads(capsys.readouterr().out)["findings"] if each["code"] == "long_wait"]
    return waits and waits[0]["steps"][-1]["command"]


def advice_of_drain(url, capsys):
    cli.run(["drain", "--timeout", "0", "--url", url])
    said = capsys.readouterr().err
    assert cli.run(["drain", "--undo", "--url", url]) == 0
    return next(line for line in said.splitlines() if "dlm break" in line)


@pytest.mark.parametrize("advice", [advice_of_check, advice_of_drain])
@pytest.mark.parametrize("uses", [1, 20])
def test_advice_breaks_the_holder_and_spares_its_successor(cluster, holder, capsys, uses, advice):
    url, name = cluster["a"].url, f"{advice.__name__}/{uses}"
    for _ in range(uses - 1):  # each use of a cached lock has a token of its own
        holder.acquire(name, cache=True).release()
    held = holder.acquire(name, cache=True)
    with ThreadPoolExecutor() as threads, dlm.connect(cluster["b"].url) as rival:
        waiter = threads.submit(rival.acquire, name, timeout=LONG_S)
        command = until(lambda: advice(url, capsys), "the advice")
        words = ["--url", url, *command.partition("dlm ")[2].split()]
        assert (words[-2:], dlm.cli.main(words), held.valid) == (["--fence", str(held.fence)], 0, False)
        with waiter.result() as successor:
            assert (dlm.cli.main(words), successor.valid) == (1, True)


@pytest.mark.timing  # vsync status fails if the daemon is paused
def test_drain(cluster, holder, capsys):
    url = ["--url", cluster["a"].url]
    with holder.lock("busy"):
        assert cli.run(["drain", *url, "--timeout", "0"]) == 1
        said = capsys.readouterr().err
        assert all(words in said for words in ("(holder) holds 'busy' in EX", "--undo", "loses its quorum"))
        with pytest.raises(dlm.NotConnected, match="draining"):
            holder.acquire("new")
        cli.run(["status", *url])
        assert "draining" in capsys.readouterr().out
    with python("-m", "dlm", "run", *url, "--wait", str(LONG_S), "new", "true", stderr=subprocess.STDOUT) as run:
        assert "draining" in run.stdout.readline()
        assert cli.run(["drain", *url]) == 0
        assert cli.run(["drain", *url, "--undo"]) == 0
        assert run.wait(LONG_S) == 0
