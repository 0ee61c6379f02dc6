"""A busy node reads the events of libzmq late, and several of them together."""

import collections
import contextlib
import errno
import select
import socket
import subprocess
import sys
from unittest import mock

import pytest
import zmq

from tests.lab.ring.relay import TcpRelay
from tests.vsync.transport.connections import closing, configuration, connected, until
from tests.vsync.transport.ports import free_ports
from tests.vsync.transport.seals import KEY as OLD
from tests.vsync.transport.seals import OTHER as NEW
from vsync.helpers.clock import boot_us
from vsync.transport import zmq_connection
from vsync.transport.cluster_key import Keys
from vsync.transport.config import TransportConfig
from vsync.transport.factory import open_transport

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


def test_a_second_break_during_a_probe_does_not_crash_the_node(nodes, monkeypatch):
    node, connection = nodes[0], nodes[0]._connections[2, 0]
    report(node, DISCONNECTED)
    probe = connection.probing
    monkeypatch.setattr(connection, "probe", lambda watch: None)  # the next probe does not reuse the number
    report(node, SUCCEEDED, DISCONNECTED)
    if handler := node._handlers.get(probe):  # the same poll has found the monitor and the probe ready
        handler()
    assert node.take_gone() == []


def test_a_late_failure_with_the_old_key_does_not_end_the_attempt_with_the_new_key(nodes):
    node, peer, connection = *nodes[:2], nodes[0]._connections[2, 0]
    failed = connection.failed = mock.Mock(wraps=connection.failed)
    peer.change_keys(Keys(NEW, previous_key=OLD), force=True)
    until(lambda: (node.receive(), failed.called)[1], peer)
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
def test_a_connection_is_made_again_after_a_corrupt_frame():
    one, two = free_ports(2)
    relay, options = TcpRelay(two), TransportConfig("zmq", OLD)
    a = open_transport(configuration(1, (one,), (relay.port,)), options, 1)
    b = open_transport(configuration(2, (one,), (two,)), options, 1)
    with closing(a, b), contextlib.closing(relay):
        until(lambda: connected(a), a, b)
        connection = a._connections[2, 0]
        (towards_a,) = (end for end in relay._pairs if end.getsockname()[1] == relay.port)
        towards_a.sendall(b"\x02" + b"\x7f" * 8)  # the header of a frame that is far too large
        until(lambda: not connection.connected, a, b)
        assert connection._reconnect_at is not None
        until(lambda: connection.connected and connected(a), a, b)


STALLED_NODE = """
import resource, time
from tests.vsync.transport.connections import connected, turn, until
from tests.vsync.transport.networks import network
from tests.vsync.transport.ports import free_ports
from vsync.transport import zmq as transport_module

resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
transport_module._RECEIVE_QUEUE = 10
ports = free_ports(2)
stalled, peer = (network("zmq key", node, ports) for node in (1, 2))
until(lambda: connected(stalled) and connected(peer), stalled, peer)
for _ in range(40):
    peer.send((1,), b"VS-frame")
    turn(peer)
peer.close()
# This is the stall itself, for several intervals of the heartbeat. A correct node has no event to wait for.
time.sleep(1.5 * transport_module._LINK_MS / 1000)
until(lambda: b"VS-frame" in stalled.receive())
stalled.close()
"""


@pytest.mark.long
def test_a_stalled_node_survives_a_peer_that_fills_its_queue_and_closes(pytestconfig):
    """libzmq would abort the process, so the node has its own."""
    command = [sys.executable, "-c", STALLED_NODE]
    done = subprocess.run(
        command, cwd=pytestconfig.rootpath, capture_output=True, text=True, timeout=60, check=False
    )
    assert done.returncode == 0, done.stderr


def test_a_new_connection_repeats_its_frames_although_a_send_has_just_failed(nodes):
    def send_and_look():
        nodes[1].receive()
        with contextlib.suppress(zmq.Again):
            connection.push.send(b"VS-meanwhile", zmq.DONTWAIT)
        node.receive()
        return connection.connected

    node, connection = nodes[0], nodes[0]._connections[2, 0]
    for _ in range(40):
        connection.connected = False
        connection._connect_again()
        connection.stuck_frames = collections.deque([b"VS-stuck"])
        until(send_and_look)
        connection.push.send(b"VS-last")
        frames = []
        until(lambda frames=frames: frames.extend(nodes[1].receive()) or b"VS-last" in frames)
        assert b"VS-stuck" in frames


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
