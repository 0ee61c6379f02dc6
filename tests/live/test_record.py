"""``dlm record`` and ``dlm replay`` with real daemons; ``dlm history`` and ``dlm show --why`` beside them."""

from __future__ import annotations

import contextlib
import json
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

import dlm
from tests.dlm.client.live_settings import INSTALLED, LONG_S
from tests.live.helpers import start
from tests.timers import LiveCluster
from tests.waiting import until

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(not INSTALLED, reason="vsync is not installed (pip install -e .): no entry points"),
    pytest.mark.long,
]


def program(*arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "dlm", *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False)


@contextlib.contextmanager
def recording(url: str, file: Path) -> Iterator[None]:
    """Run ``dlm record`` during the block. It ends even if the block fails."""
    with start("dlm", "--url", url, "record", file) as recorder:
        try:
            assert "recording from position" in recorder.stderr.readline()
            yield
            recorder.send_signal(signal.SIGINT)
            assert "positions" in recorder.communicate(timeout=LONG_S)[1]
            assert recorder.returncode == 0
        finally:
            recorder.kill()


def events_of_b(locks: dlm.Client) -> list[str]:
    """What the client's node remembers of node b's lock."""
    return [event.what for event in locks.history("nightly") if event.node == 2 and not event.of_name]


@pytest.mark.smoke
def test_record_and_replay(tmp_path: Path) -> None:
    file = tmp_path / "a.dlmrec"
    with LiveCluster(3) as cluster:
        url_a, url_b = cluster["a"].url, cluster["b"].url
        with contextlib.closing(dlm.connect(url_a)) as at_a, contextlib.closing(dlm.connect(url_b)) as at_b:
            held = at_a.acquire("nightly", keep=False)  # a ticket would make the name shared before the recording
            with recording(url_a, file):
                waiter = threading.Thread(target=lambda: at_b.acquire("nightly", timeout=LONG_S).release(wait=True))
                waiter.start()
                for locks in (at_a, at_b):
                    until(partial(events_of_b, locks), "node b's request has not come", LONG_S)
                why = program("--url", url_b, "show", "--why", "nightly")
                assert "waits for EX on nightly" in why.stdout
                assert "of node a holds EX" in why.stdout
                held.release()
                waiter.join(LONG_S)
                # Node b confirms the release when it has delivered it. Node a may deliver it later.
                until(lambda: "released" in events_of_b(at_a), "node b's release has not come", LONG_S)
                assert events_of_b(at_a) == ["waiting", "granted", "released"]
            assert oct(file.stat().st_mode & 0o777) == "0o600"
            json.loads(program("--url", url_a, "history", "nightly", "--json").stdout)
    done = program("replay", str(file))
    assert done.returncode == 0, done.stderr
    assert "as it was" in done.stderr
    words = [line.split()[3] for line in done.stdout.splitlines()[1:]]
    assert words[0] == "handover"
    assert {"waiting", "granted", "released"} <= set(words)
    assert "as it was" in program("replay", str(file), "--state").stderr
    only = program("replay", str(file), "--name", "nightly", "--until", "1")
    assert only.returncode == 0
    assert len(only.stdout.splitlines()) < len(done.stdout.splitlines())
    file.write_bytes(file.read_bytes()[:-7])
    torn = program("replay", str(file))
    assert torn.returncode == 0
    assert "ends within a record" in torn.stderr
    assert "is not a lock recording" in program("replay", __file__).stderr


def test_a_recording_begins_and_ends_with_waiting_parties(tmp_path: Path) -> None:
    file = tmp_path / "a.dlmrec"
    with LiveCluster(3) as cluster, contextlib.ExitStack() as stack:
        pool = stack.enter_context(ThreadPoolExecutor(2))
        here, there = (stack.enter_context(contextlib.closing(dlm.connect(cluster[n].url))) for n in "ab")

        def arrive(name: str) -> Future[int]:
            party = pool.submit(there.barrier(name, 2).wait, LONG_S)
            until(lambda: (gate := here.show(f"{name}/barrier")) and gate.waiters, "the party", LONG_S)
            return party

        first = arrive("opens")
        with recording(cluster["a"].url, file):
            assert (here.barrier("opens", 2).wait(LONG_S), first.result()) == (1, 0)
            arrive("stays")
    replayed = program("replay", str(file), "--state")
    assert replayed.returncode == 0, replayed.stderr
    assert "stays/barrier" in replayed.stdout
