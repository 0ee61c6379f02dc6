"""What the calls of a client without arguments do while its daemon, or the quorum, is away."""

import asyncio
import errno
import math
import pickle
import signal
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

import dlm
from dlm.testing.clusters.memory import MemoryCluster
from tests.dlm.client.embedded import single_node
from tests.waiting import until
from vsync.ipc import restart_note
from vsync.ipc.remote.key_changes import add_key


def entered(block):
    with block:
        return True


WAITERS = {
    "acquire": lambda locks: locks.acquire("x").release() or True,
    "acquire with a timeout": lambda locks: entered(locks.lock("x", timeout=600)),
    "all": lambda locks: entered(locks.all("y", "z")),
    "semaphore": lambda locks: entered(locks.semaphore("s", 2)),
    "barrier": lambda locks: entered(locks.barrier("b", 1)),
    "counter": lambda locks: locks.counter("c").add(),
    "candidate": lambda locks: next(iter(locks.election("e"))),
    "observer": lambda locks: next(locks.election("none").changes()) is None,
    "once_per": lambda locks: locks.once_per("job", 86400, id),
    "space": lambda locks: locks.space("other"),
}
QUERIES = {
    "open": lambda locks: locks.open(),
    "try_lock": lambda locks: locks.try_lock("x"),
    "try_all": lambda locks: locks.try_all("y", "z"),
    "ls": lambda locks: locks.ls(),
    "leader": lambda locks: locks.election("e").leader(),
    "candidates": lambda locks: locks.election("e").candidates(),
}


@pytest.fixture
def cluster():
    with MemoryCluster() as cluster:
        yield cluster


@pytest.fixture
def start():
    """Call a function with a new client in a thread. Return its future when the client has tried several times."""
    clients = []

    def start(url, call):
        clients.append(locks := dlm.Client(url))
        future = pool.submit(call, locks)
        until(lambda: future.done() or locks._connection.failed_dials >= 3, "several attempts")
        return future

    with ThreadPoolExecutor(len(WAITERS)) as pool:
        yield start
        for locks in clients:
            locks.close()


@pytest.mark.long
def test_calls_that_wait_for_others_wait_out_a_crash(cluster, start):
    cluster.kill("a")
    calls = {name: start(cluster.url("a"), call) for name, call in WAITERS.items()}
    assert [name for name, call in calls.items() if call.done()] == []
    cluster.restart("a")
    for name, call in calls.items():
        cluster.wait_until(call.done)
        assert call.result(), name


@pytest.mark.long
def test_a_standby_and_a_recovery_watcher_outlive_their_session(cluster):
    held, locks = cluster.connect("b").acquire("x"), cluster.connect("a")
    with ThreadPoolExecutor() as pool:
        standby, watcher = pool.submit(entered, locks.lock("x")), pool.submit(locks.next_recovery)
        try:
            cluster.wait_for_waiters("x")
            cluster.kill("a")
            until(lambda: locks._connection.failed_dials >= 3, "several attempts")
            cluster.restart("a")
            held.release()
            assert cluster.wait_until(standby.done)
            assert standby.result()
            assert not watcher.done()
        finally:
            locks.close()


@pytest.mark.long
def test_the_timeout_of_a_job_also_limits_the_wait_for_its_record(cluster, start):
    def job(held):
        cluster.kill("a")

    call = start(cluster.url("a"), lambda locks: locks.once_per("job", 86400, job, timeout=1, keep=True))
    cluster.wait_until(call.done)
    with pytest.raises((dlm.LockLost, dlm.NotConnected)):
        call.result()


class Server:
    """What the library sees of uvicorn."""

    started = should_exit = False

    def handle_exit(self, *_):
        self.should_exit = True


@pytest.mark.long
def test_a_signal_ends_the_waits_for_a_quorum_only_during_the_start_of_a_server(cluster):
    locks, rival, server = cluster.connect("a"), cluster.connect("b"), Server()
    previous = signal.signal(signal.SIGTERM, server.handle_exit)
    with ThreadPoolExecutor(len(WAITERS)) as pool:
        try:
            cluster.partition("a", ["b", "c"])
            calls = [pool.submit(call, locks) for name, call in WAITERS.items() if name != "observer"]
            signal.raise_signal(signal.SIGTERM)
            until(lambda: all(call.done() for call in calls), "the end of the calls", 20)
            assert {type(call.exception()) for call in calls} == {dlm.NotConnected, StopIteration}
            cluster.heal()
            server.started = True
            with rival.lock("taken"), pytest.raises(dlm.LockTimeout):
                locks.acquire("taken", timeout=2)
        finally:
            signal.signal(signal.SIGTERM, previous)
            locks.close()


def test_tries_and_queries_fail_after_a_crash(cluster):
    known = cluster.connect("a")
    with known.counter("c") as counter:
        cluster.kill("a")
        for locks in known, dlm.Client(cluster.url("a")):
            for query in QUERIES.values():
                with pytest.raises(dlm.NotConnected):
                    query(locks)
        with pytest.raises(dlm.NotConnected):
            _ = counter.value


@pytest.mark.parametrize("query", QUERIES)
def test_tries_and_queries_wait_for_a_planned_restart(tmp_path, start, query):
    restart_note.write(tmp_path / "socket", 600_000_000)
    assert not start(tmp_path / "socket", QUERIES[query]).done()


@pytest.mark.parametrize("patience", [None, 1, math.inf])
@pytest.mark.long(except_every=3)
def test_queries_of_recipes_fail_without_a_quorum(cluster, patience):
    locks = cluster.connect("a", patience=patience)
    with locks.counter("c") as counter:
        cluster.partition("a")
        cluster.settle()
        for query in locks.election("e").leader, locks.election("e").candidates, lambda: counter.value:
            with pytest.raises(dlm.NoQuorum):
                query()


def test_the_leader_is_asked_again_until_a_restarted_node_has_its_quorum(cluster):
    locks = cluster.connect("a")
    with cluster.connect("b").election("e", "b").campaign(), ThreadPoolExecutor() as pool:
        cluster.stop("a")
        asked = pool.submit(locks.election("e").leader)
        until(lambda: asked.done() or locks._connection.failed_dials, "an attempt")
        cluster.restart("a")
        assert cluster.wait_until(asked.done)
        assert asked.result().identity == "b"


@pytest.mark.parametrize(
    "call", [lambda locks: locks.acquire("x", timeout=0.1), lambda locks: locks.next_recovery(0.1)]
)
def test_a_timeout_in_an_outage_is_both_exceptions(tmp_path, call):
    with pytest.raises(dlm.LockTimeout) as caught:
        call(dlm.Client(tmp_path / "socket"))
    for error in caught.value, pickle.loads(pickle.dumps(caught.value)):
        assert isinstance(error, dlm.NotConnected)
        assert isinstance(error, dlm.LockTimeout)
        assert type(error).__name__ == "LockTimeout"
        assert (error.reason, error.url) == ("no_daemon", str(tmp_path / "socket"))


@pytest.mark.parametrize(
    "url",
    ["{}/not-installed/socket", "{}", "localhost:7412", "vsync://127.0.0.1:1", "vsync://127.0.0.1:1?key={}/none"],
)
def test_nothing_waits_for_a_daemon_that_was_never_set_up(tmp_path, monkeypatch, url):
    monkeypatch.delenv("VSYNC_CLIENT_KEY", raising=False)
    url = url.format(tmp_path)
    for call in WAITERS.values():
        with pytest.raises(dlm.NotConnected):
            call(dlm.Client(url))
    with pytest.raises(dlm.NotConnected):
        asyncio.run(dlm.AsyncClient(url).__aenter__())


def test_the_address_counts_that_the_environment_has_at_the_call(tmp_path, monkeypatch):
    monkeypatch.setenv("VSYNC_URL", f"{tmp_path}/not-installed/socket")
    locks = dlm.Client()
    monkeypatch.setenv("VSYNC_URL", f"{tmp_path}/socket")
    with pytest.raises(dlm.LockTimeout):
        locks.acquire("x", timeout=0.1)


def test_a_process_without_a_free_descriptor_is_not_connected(tmp_path, monkeypatch):
    """Any other exception would end the thread that resumes kept locks."""

    def full(*args):
        raise OSError(errno.EMFILE, "Too many open files")

    monkeypatch.setattr(socket, "socket", full)
    with pytest.raises(dlm.NotConnected, match="Too many open files"):
        dlm.connect(f"{tmp_path}/socket")


def test_a_remote_client_with_a_key_waits(tmp_path):
    add_key(tmp_path / "clients.keys", "web", 1000, 1000, tmp_path / "web.key")
    with socket.socket() as refusing:
        refusing.bind(("127.0.0.1", 0))
        locks = dlm.Client(f"vsync://127.0.0.1:{refusing.getsockname()[1]}?key={tmp_path}/web.key")
        with pytest.raises(dlm.LockTimeout):
            locks.acquire("x", timeout=0.3)
        with pytest.raises(dlm.NotConnected) as caught:
            locks.try_lock("x")
        assert not isinstance(caught.value, dlm.LockTimeout)


def test_nothing_waits_for_an_embedded_node_that_has_stopped():
    with single_node() as node:
        locks = dlm.Client(node)
    for call in WAITERS.values():
        with pytest.raises(dlm.NotConnected):
            call(locks)


def test_a_number_replaces_the_rule(tmp_path):
    restart_note.write(tmp_path / "socket", 600_000_000)
    for patience in 0, 0.1:
        with pytest.raises(dlm.NotConnected):
            dlm.Client(tmp_path / "socket", patience=patience).acquire("x")
    patient = pickle.loads(pickle.dumps(dlm.Client(tmp_path / "not-installed/socket", patience=math.inf)))
    with pytest.raises(dlm.LockTimeout):
        patient.acquire("x", timeout=0.1)


def test_async_with_begins_during_an_outage_and_its_calls_wait(cluster):
    cluster.kill("a")

    async def main():
        async with cluster.async_client("a") as locks:
            with pytest.raises(dlm.NotConnected):
                await locks.ls()
            waiter = asyncio.create_task(locks.acquire("x"))
            while locks._connection.failed_dials < 5 and not waiter.done():
                await asyncio.sleep(0.01)
            await asyncio.to_thread(cluster.restart, "a")
            assert (await waiter).valid

    asyncio.run(main())
