"""The client port of a node whose host lacks its address."""

import contextlib
import itertools
import socket
from types import SimpleNamespace

import pytest

from tests.vsync.moving_name import open_at, point_names_at
from tests.waiting import until
from vsync.errors import TransportError
from vsync.ipc.remote.door import Door
from vsync.testing.local_cluster import free_ports
from vsync.transport.host_names import FOLLOW_US


def door_at(address, managed):
    return contextlib.closing(Door(address, SimpleNamespace(stored=SimpleNamespace(managed=managed)), print))


def test_a_managed_node_opens_the_port_when_its_name_can_be_looked_up(monkeypatch):
    def unknown_name(*args, **more):
        raise OSError(socket.EAI_AGAIN, "Temporary failure in name resolution")

    def accepts():
        door.tick(0)
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", port)) == 0

    with socket.socket() as reserved:
        reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        reserved.bind(("127.0.0.1", 0))
        port = reserved.getsockname()[1]
        monkeypatch.setattr(socket, "create_server", unknown_name)
        with door_at(f"localhost:{port}", managed=True) as door:
            assert not accepts()
            monkeypatch.undo()
            until(accepts, "the open port")


def test_a_port_in_use_and_a_wrong_hand_written_address_still_end_the_start():
    with socket.create_server(("127.0.0.1", 0)) as other, pytest.raises(TransportError, match="free that port"):
        door_at(f"127.0.0.1:{other.getsockname()[1]}", managed=True)
    with pytest.raises(TransportError, match=r"correct \[remote\] listen"):
        door_at("192.0.2.77:7412", managed=False)


@pytest.mark.parametrize("managed", [True, False])
def test_the_client_port_follows_its_host_name(monkeypatch, managed):
    (port,), times = free_ports(1), itertools.count(0, FOLLOW_US)
    with door_at(f"localhost:{port}", managed) as door:
        assert open_at(port) == ["127.0.0.1"]
        for number in "127.0.0.2", "127.0.0.1":
            point_names_at(monkeypatch, number)
            until(lambda at=number: door.tick(next(times)) or open_at(port) == [at], "the moved port")
        with socket.create_connection(("127.0.0.1", port)):
            until(lambda: door.turn() or door.strangers, "an accepted connection")
