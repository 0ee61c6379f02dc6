"""uvicorn's signal handler only sets a flag, which every wait for the cluster must obey."""

import asyncio
import contextlib
import signal
from types import SimpleNamespace

import pytest

import vsync
from dlm.testing.clusters import MemoryCluster
from tests.vsync.cluster.seeds.loopback import new_address, seeded
from vsync.cluster.seeds import embedded


class Server:
    started, should_exit = False, False

    def handle_exit(self, *_):
        self.should_exit = True


@pytest.fixture
def server(monkeypatch):
    monkeypatch.setattr("vsync.flows.server_exit.GRACE_S", 0)
    monkeypatch.setattr("vsync.flows.server_exit._POLL_S", 0.01)
    monkeypatch.setattr("vsync.replicas.driver.flows.TRY_PATIENCE_S", 0.2)
    previous = signal.signal(signal.SIGTERM, (server := Server()).handle_exit)
    yield server
    signal.signal(signal.SIGTERM, previous)


def test_the_wait_for_the_seeds_ends(server):
    def wait_for_launch(seconds):
        assert seconds is not None, "it would wait forever"
        server.handle_exit()

    [kind] = (each for each in vars(embedded).values() if hasattr(each, "wait_for_node"))
    with pytest.raises(vsync.NotConnected):
        kind.wait_for_node(SimpleNamespace(_timeout=None), SimpleNamespace(wait_for_launch=wait_for_launch))


@pytest.mark.live
def test_an_embedded_node_that_waits_for_its_seeds_does_not_hold_up_the_start(server, tmp_path):
    async def lifespan():
        async with node:
            pytest.fail("no seed is running")

    node = seeded(tmp_path / "a", seeds=new_address(), join_timeout=None)
    server.handle_exit()
    for start in node.start, lambda: asyncio.run(lifespan()):
        with pytest.raises(vsync.NotConnected, match="told to exit"):
            start()
        assert node.wait(0)


def test_the_wait_for_a_daemon_ends(server, tmp_path):
    server.handle_exit()
    with pytest.raises(vsync.NotConnected):
        vsync.ReplicatedDict(vsync.Client(tmp_path / "socket"), "shop")
    with pytest.raises(vsync.NotConnected):
        asyncio.run(vsync.AsyncReplicatedDict(vsync.AsyncClient(tmp_path / "socket"), "shop").open())


def test_the_wait_for_a_quorum_ends(server):
    async def main():
        async with vsync.AsyncClient() as client, vsync.AsyncReplicatedDict(client, "shop") as in_loop:
            await in_loop.set("tea", 1)
            cluster.partition("a")
            cluster.settle()
            server.handle_exit()
            with pytest.raises(vsync.NotConnected):
                await in_loop.get("tea", timeout=60)
            with pytest.raises(vsync.NotConnected):
                in_thread.get("tea", timeout=60)
            cluster.heal()
            cluster.settle()

    with MemoryCluster() as cluster, vsync.Client() as client, vsync.ReplicatedDict(client, "shop") as in_thread:
        asyncio.run(main())


def test_reading_events_does_not_hold_up_the_start(server):
    async def main():
        async with vsync.AsyncClient() as client, await client.join("other") as group:
            await group.receive()
            server.handle_exit()
            with pytest.raises(vsync.NotConnected, match="told to exit"):
                await group.receive(5)
            server.started = True
            with pytest.raises(TimeoutError):  # a graceful shutdown lets readers continue
                await group.receive(0.05)
            server.started = server.should_exit = False

    with MemoryCluster(), vsync.Client() as client, client.join("shop") as group:
        asyncio.run(main())
        group.receive()
        next(views := client.views())
        server.handle_exit()
        for read in (lambda: group.receive(5), lambda: next(group), lambda: next(views)):
            with pytest.raises(vsync.NotConnected, match="told to exit"):
                read()
        server.should_exit = False


def fill_the_buffer(client, group):
    for _ in range(3):
        group.send(bytes(1 << 20))


@pytest.mark.parametrize(
    "call",
    [
        fill_the_buffer,
        lambda client, group: group.send(b"", wait=True),
        lambda client, group: (group.leave(), list(group)),
        lambda client, group: (group.send(b""), group.leave()),
        lambda client, group: vsync.delete_state(client, "shop"),
    ],
    ids=["send", "confirmed send", "leave", "leave after a send", "delete_state"],
)
def test_a_thread_does_not_wait_for_a_silent_daemon(server, call):
    with MemoryCluster(1), vsync.Client() as client:
        group = client.join("shop")
        client.channel._transmit = lambda *_: None
        server.handle_exit()
        with pytest.raises(vsync.NotConnected, match="told to exit"):
            call(client, group)
        client.channel.close()
        with contextlib.suppress(vsync.NotConnected):
            client.close()
