"""An ``AsyncClient`` connects by the rules of ``vsync.connect``."""

import asyncio
from socket import create_server

import pytest

import vsync
from dlm.testing.clusters.memory import MemoryCluster
from vsync.helpers.url import parse
from vsync.ipc import restart_note


def test_it_waits_for_a_planned_restart(tmp_path):
    async def main():
        opening = asyncio.create_task(vsync.AsyncClient(socket).open())
        assert not (await asyncio.wait([opening], timeout=0.05))[0]
        socket.symlink_to(parse(cluster.url()).path)
        await (await opening).close()

    socket = tmp_path / "socket"
    restart_note.write(socket, 600_000_000)
    with MemoryCluster() as cluster:
        asyncio.run(main())


def test_it_refuses_an_unknown_option():
    with create_server(("127.0.0.1", 0)) as server, pytest.raises(vsync.ConfigError, match="space"):
        asyncio.run(vsync.AsyncClient(f"vsync://127.0.0.1:{server.getsockname()[1]}?space=billing").open())
