"""``vsync.connect`` waits for a daemon only during a planned restart."""

import os

import pytest

import vsync
from dlm.testing.clusters.memory import MemoryCluster
from vsync.helpers.url import parse
from vsync.ipc import restart_note


def test_it_waits_for_a_daemon_that_is_restarting(tmp_path, monkeypatch):
    async def pause(*_):
        restart_note.remove(socket)
        os.symlink(parse(cluster.url()).path, socket)

    socket = tmp_path / "socket"
    restart_note.write(socket, 600_000_000)
    with MemoryCluster() as cluster:
        monkeypatch.setattr("vsync.flows.dialer.Dialer.pause", pause)
        with vsync.connect(socket) as client:
            assert client.channel.welcome["node"]["name"] == "a"


@pytest.mark.parametrize("keep_us", [0, 200_000])
def test_it_fails_after_a_crash_and_after_the_keep_time(tmp_path, keep_us):
    if keep_us:
        restart_note.write(tmp_path / "socket", keep_us)
    with pytest.raises(vsync.NotConnected):
        vsync.connect(tmp_path / "socket")
    assert not restart_note.is_expected(str(tmp_path / "socket"))
