"""A node that hears a peer to which it has no connection does not wait for the next attempt of libzmq."""

import socket
from unittest import mock

import pytest

from tests.vsync.transport.connections import closing, configuration, connected, until
from tests.vsync.transport.ports import free_ports
from tests.vsync.transport.seals import KEY, OTHER
from vsync.helpers.clock import boot_us
from vsync.transport.config import TransportConfig
from vsync.transport.factory import open_transport
from vsync.transport.link_monitor import NEVER
from vsync.transport.zmq_connection import Connection
from vsync.transport.zmq_tcp import ATTEMPT_US, REST_US, SINGLE_US, OutageWatch

SECOND = 1_000_000


def transport(node, ports, key=KEY):
    return open_transport(configuration(node, *((port,) for port in ports)), TransportConfig("zmq", key), boot_us())


def lose_connection(node):
    """As after a long outage: the connection to node 2 is gone, and the SYN for the next one was lost."""
    connection = node._connections[2, 0]
    node._renew(connection)
    connection.connected, connection.tcp, connection.accepted_at = False, None, 0
    return connection


def test_a_node_reconnects_immediately_when_it_hears_a_peer():
    ports = free_ports(2)
    node, peer = transport(1, ports), transport(2, ports)
    with closing(node, peer):
        until(lambda: connected(node) and connected(peer), node, peer)
        connection = lose_connection(node)
        peer.ask(1, 0)
        peer.send((1,), b"VS-behind the ping")
        until(lambda: b"VS-behind the ping" in node.receive())
        assert connection.deadline <= boot_us() + ATTEMPT_US
        until(lambda: connection.connected, node, peer)


def test_a_host_without_the_key_causes_no_attempt():
    ports = free_ports(2)
    node, stranger = transport(1, ports), transport(2, ports, OTHER)
    with closing(node, stranger), socket.socket(type=socket.SOCK_DGRAM) as datagrams:
        heard = node._connections[2, 0].heard = mock.Mock()
        datagrams.sendto(stranger._ping(0, 1), ("127.0.0.1", ports[0]))
        stranger.send_once(1, f"127.0.0.1:{ports[0]}", stranger._ping(0, 2))
        until(lambda: node.counters["auth_failures"] > 2, node, stranger)
        assert not heard.called


class Path:
    """A connection under a virtual clock. An attempt succeeds after one ``round_trip``, and libzmq does nothing."""

    def __init__(self, monkeypatch, round_trip):
        self.now, self.attempts, self.renewals = 10 * SECOND, [], []

        def connect(watch, now):
            watch.deadline = now + watch._interval
            self.attempts.append(now)

        monkeypatch.setattr(OutageWatch, "_connect", connect)
        monkeypatch.setattr(OutageWatch, "_is_connected", lambda watch: self.now >= self.attempts[-1] + round_trip)
        self.connection = Connection(2, 0, "", "127.0.0.1:1", mock.Mock(), [], self._renew)

    def _renew(self, connection):
        self.renewals.append(self.now)

    def hear_for(self, duration):
        """The peer is heard in every millisecond."""
        for _ in range(duration // 1000):
            self.connection.heard(self.now)
            self.now += 1000
            self.connection.resume_after_outage(self.now)

    def begin_handshake(self):
        self.connection.accepted_at, self.connection.tcp = self.now, mock.Mock(is_stuck=lambda: False)


@pytest.mark.parametrize("round_trip", [100, NEVER], ids=["reachable", "blocked"])
def test_a_flood_of_pings_causes_few_attempts(monkeypatch, round_trip):
    path = Path(monkeypatch, round_trip)
    path.hear_for(SECOND)
    assert 1 <= len(path.attempts) <= SECOND // REST_US
    assert len(path.renewals) == (len(path.attempts) if round_trip < NEVER else 0)


def test_a_slow_link_gets_a_new_connection_after_one_round_trip(monkeypatch):
    path = Path(monkeypatch, SINGLE_US - 5 * ATTEMPT_US)
    path.hear_for(SINGLE_US)
    assert len(path.attempts) == len(path.renewals) == 1


def test_a_handshake_on_a_slow_link_is_not_disturbed(monkeypatch):
    path = Path(monkeypatch, 300_000)
    path.hear_for(200_000)
    path.begin_handshake()  # the SYN of libzmq had left before the ping came
    path.hear_for(3 * SECOND)
    assert (len(path.attempts), path.renewals) == (1, [])


def test_a_peer_that_refuses_the_handshake_is_not_tried_more_often(monkeypatch):
    path = Path(monkeypatch, 100)
    path.begin_handshake()
    path.connection.broke(path.now)
    path.hear_for(SECOND)
    assert path.attempts == []
