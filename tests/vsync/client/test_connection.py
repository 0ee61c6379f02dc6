"""A client opens a new session after its daemon has restarted."""

import asyncio
import gc

import pytest

import vsync
from dlm.testing.clusters import MemoryCluster
from tests.waiting import until
from vsync.ipc.socket_channel import connect


@pytest.fixture(scope="module")
def cluster():
    with MemoryCluster(1) as running:
        yield running


def restart(cluster):
    cluster.stop("a")
    cluster.restart("a")
    cluster.settle()


def test_a_client_opens_and_deletes_states_after_a_restart_but_its_members_learn_of_it(cluster):
    with vsync.connect(cluster.url()) as client, vsync.ReplicatedDict(client, "first") as first:
        first["key"] = 1
        group, views = client.join("members"), client.views()
        restart(cluster)
        for stream in group, views:
            with pytest.raises(vsync.NotConnected):
                list(stream)
        with vsync.ReplicatedDict(client, "second") as second, client.join("members"):
            second["key"] = first["key"]
        assert vsync.delete_state(client, "second")
    with pytest.raises(vsync.NotConnected):
        client.status()


def test_an_async_client_opens_states_after_a_restart_but_its_members_learn_of_it(cluster):
    async def main():
        async with vsync.AsyncClient(cluster.url()) as client:
            group = await client.join("members")
            await asyncio.to_thread(restart, cluster)
            with pytest.raises(vsync.NotConnected):
                [event async for event in group]
            async with vsync.AsyncReplicatedDict(client, "third") as third, await client.join("members"):
                assert await third.compare_and_set("key", vsync.MISSING, 1)

    asyncio.run(main())


def test_closing_reports_the_unsent_messages_of_a_previous_session(cluster):
    def lose_a_message(group):
        group._send_buffer._transmit = lambda *_: None
        group._send_buffer.add(b"lost", "agreed", None)
        group._channel._end("the connection was lost")

    async def main():
        client = vsync.AsyncClient(cluster.url())
        lose_a_message(await client.join("lossy"))
        await client.watch("lossy")
        with pytest.raises(vsync.NotConnected, match="was lost"):
            await client.close()
        await client.close()

    asyncio.run(main())
    client = vsync.Client(cluster.url())
    lose_a_message(client.join("lossy"))
    client.status()
    with pytest.raises(vsync.NotConnected, match="was lost"):
        client.close()
    client.close()


def test_only_replicas_wait_for_a_daemon_that_is_down(tmp_path):
    async def main():
        async with vsync.AsyncClient(tmp_path / "socket") as client:
            with pytest.raises(vsync.NotConnected):
                await client.join("members")
            with pytest.raises(TimeoutError):
                await asyncio.wait_for(vsync.AsyncReplicatedDict(client, "shop").open(), 0.1)

    asyncio.run(main())
    with vsync.Client(tmp_path / "socket") as client:
        for call in (
            client.status,
            client.bootstrap,
            lambda: client.join("g"),
            lambda: vsync.delete_state(client, "s"),
        ):
            with pytest.raises(vsync.NotConnected):
                call()


def test_a_remote_client_that_has_moved_refuses_administrative_calls(cluster, monkeypatch):
    def as_remote(url, name):
        channel = real(cluster.url(), name)
        channel.remote, channel.welcome = True, {**channel.welcome, "node": {"name": next(nodes)}}
        return channel

    real, nodes = connect, iter("ab")
    monkeypatch.setattr("vsync.client.client.connect_channel", as_remote)
    with vsync.Client() as client:
        assert client.bootstrap() is False
        client.channel._end("the connection was lost")
        assert client.members()
        for call in client.bootstrap, client.record, client.remove_link, lambda: client.set_view(["a"]):
            with pytest.raises(vsync.NotConnected, match="moved from node 'a' to 'b'"):
                call()


def test_a_dropped_client_is_closed_after_its_last_group_and_replica(cluster):
    client = vsync.connect(cluster.url())
    group, shop, connection = client.join("members"), vsync.ReplicatedDict(client, "shop"), client._connection
    del client
    gc.collect()
    shop["tea"] = 1
    shop.close()
    until(lambda: connection._is_dropped)
    group.send(b"still here", wait=True)
    group.leave()
    until(lambda: connection.session.closed)
