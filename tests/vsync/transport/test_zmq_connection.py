"""A busy node reads the events of libzmq late, and several of them together."""

import contextlib
import errno
import select
import socket

import pytest
import zmq

from tests.mutation import fails_with, reverted
from tests.vsync.transport.connections import closing, configuration, until
from tests.vsync.transport.ports import free_ports
from tests.vsync.transport.seals import KEY as OLD
from tests.vsync.transport.seals import OTHER as NEW
from vsync.helpers.clock import boot_us
from vsync.transport import zmq_connection
from vsync.transport.config import TransportConfig, open_transport
from vsync.transport.key_change import Keys
from vsync.transport.zmq import ZmqTransport
from vsync.transport.zmq_connection import Connection

SUCCEEDED, DISCONNECTED = (zmq.EVENT_HANDSHAKE_SUCCEEDED, 0), (zmq.EVENT_DISCONNECTED, 0)


def all_use(key, nodes):
    return all(each.connected and each.key == key for node in nodes for each in node._connections.values())


@pytest.fixture
def nodes(request):
    count = getattr(request, "param", 2)
    addresses, options = [(port,) for port in free_ports(count)], TransportConfig("zmq", OLD, next_key=NEW)
    nodes = [open_transport(configuration(node, *addresses), options, boot_us()) for node in range(1, count + 1)]
    with closing(*nodes):
        until(lambda: all_use(OLD, nodes), *nodes)
        yield nodes


def wait_for(descriptor, event):
    poll = select.poll()
    poll.register(descriptor, event)
    assert poll.poll(20_000)


def report(node, *events):
    """Let a node handle these events of its connection to node 2."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr("vsync.transport.zmq.read_events", lambda monitor: events)
        node._monitored(node._connections[2, 0])


@fails_with(reverted(ZmqTransport._probe, "self._unwatch(connection.probing)", "pass"), raises=OSError)
def test_a_second_break_during_a_probe_does_not_crash_the_node(nodes, monkeypatch):
    node, connection = nodes[0], nodes[0]._connections[2, 0]
    report(node, DISCONNECTED)
    probe = connection.probing
    monkeypatch.setattr(connection, "probe", lambda watch: None)  # the next probe does not reuse the number
    report(node, SUCCEEDED, DISCONNECTED)
    if handler := node._handlers.get(probe):  # the same poll has found the monitor and the probe ready
        handler()
    assert node.take_gone() == []


@fails_with(reverted(Connection._connect_again, "self._renew(self)", "self.push.disconnect(self.url)"))
def test_a_late_failure_with_the_old_key_does_not_end_the_attempt_with_the_new_key(nodes):
    node, peer, connection = *nodes[:2], nodes[0]._connections[2, 0]
    peer.change_keys(Keys(NEW, previous_key=OLD), force=True)
    until(lambda: (node.receive(), connection._reconnect_at)[1], peer)
    failures = peer.counters["auth_failures"]
    until(lambda: peer.counters["auth_failures"] > failures + 5, peer)  # libzmq tries again, and the node is busy
    for _ in range(2):
        connection.reconnect(boot_us() + zmq_connection.RECONNECT_US)
        assert connection.key == NEW
        node.receive()
    until(lambda: connection.connected, node, peer)


def test_a_node_reconnects_even_if_it_cannot_open_another_socket(nodes, monkeypatch):
    def full(key=0):
        raise zmq.ZMQError(errno.EMFILE)

    monkeypatch.setattr(nodes[0], "_sender", full)
    nodes[1].change_keys(Keys(NEW, previous_key=OLD), force=True)
    until(lambda: all_use(NEW, nodes[:1]), *nodes)


@fails_with(reverted(Connection.probed, "is_last or is_fresh", "True"))
def test_a_refusal_that_is_read_late_does_not_accuse_a_restarted_peer(nodes, monkeypatch):
    node, connection = nodes[0], nodes[0]._connections[2, 0]
    nodes[1].close()
    report(node, DISCONNECTED)
    wait_for(connection.probing, select.POLLOUT)
    monkeypatch.setattr(zmq_connection, "boot_us", lambda: boot_us() + zmq_connection.STALE_US)
    node._handlers[connection.probing]()
    assert node.take_gone() == []
    node._probe(connection)
    wait_for(connection.probing, select.POLLOUT)
    monkeypatch.setattr(zmq_connection, "STALE_US", 0)
    node._handlers[connection.probing]()
    assert node.take_gone(), "a node that is always late must still notice the death"


@pytest.mark.long
def test_a_key_change_does_not_hang_if_the_monitor_is_full(nodes):
    port = int(nodes[1]._connections[1, 0].address.rpartition(":")[2])
    with contextlib.suppress(TimeoutError):  # libzmq stops accepting when its monitor is full
        for _ in range(1500):
            socket.create_connection(("127.0.0.1", port), timeout=1.5).close()
    nodes[0].change_keys(Keys(NEW, previous_key=OLD), force=True)
    until(lambda: all_use(NEW, nodes[1:]), *nodes)


@pytest.mark.long
@pytest.mark.parametrize("removed", [False, True])
def test_a_socket_with_a_full_monitor_can_be_closed(nodes, removed):
    node, connection = nodes[0], nodes[0]._connections[2, 0]
    monitor = connection.monitor
    with socket.create_server(("127.0.0.1", 0)) as server, contextlib.suppress(TimeoutError):
        for _ in range(30):
            connection.push.connect(f"tcp://127.0.0.1:{server.getsockname()[1]}")
        server.settimeout(1)  # libzmq stops reconnecting when its monitor is full
        for _ in range(3000):
            server.accept()[0].close()
    if removed:
        node.disconnect(2, 0)
    else:
        node.change_keys(Keys(NEW), force=True)
    assert monitor.closed


@pytest.mark.parametrize("nodes", [4], indirect=True)
@pytest.mark.long
def test_all_nodes_change_their_key_simultaneously_many_times(nodes):
    for keys in [Keys(NEW, previous_key=OLD), Keys(OLD, next_key=NEW)] * 10:
        for node in nodes:
            node.change_keys(keys, force=True)
        until(lambda keys=keys: all_use(keys.key, nodes), *nodes)
        assert not any(node.take_gone() for node in nodes)
