"""A busy node reads the events of libzmq late, and several of them together."""

import select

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

CONNECTED, DISCONNECTED = (zmq.EVENT_CONNECTED, 1 << 20), (zmq.EVENT_DISCONNECTED, 1 << 20)  # no open descriptor
SUCCEEDED, FAILED = (zmq.EVENT_HANDSHAKE_SUCCEEDED, 0), (zmq.EVENT_HANDSHAKE_FAILED_NO_DETAIL, 0)


def all_use(key, nodes):
    return all(each.connected and each.key == key for node in nodes for each in node._connections.values())


@pytest.fixture
def nodes():
    addresses, options = [(port,) for port in free_ports(4)], TransportConfig("zmq", OLD, next_key=NEW)
    nodes = [open_transport(configuration(node, *addresses), options, boot_us()) for node in range(1, 5)]
    with closing(*nodes):
        until(lambda: all_use(OLD, nodes), *nodes)
        yield nodes


class Script:
    """Replaces the events of one connection. A test appends those that wait to ``unread``."""

    def __init__(self, node):
        self.node, self.connection, self.unread = node, node._connections[2, 0], []

    def read_events(self, monitor):
        events, self.unread = self.unread, []
        return events

    def report(self, *events):
        self.unread += events
        self.node._monitored(self.connection)

    def expire_timers(self):
        self.connection.reconnect(boot_us() + zmq_connection.RECONNECT_US)


@pytest.fixture
def script(nodes, monkeypatch):
    script = Script(nodes[0])
    monkeypatch.setattr(zmq_connection, "read_events", script.read_events)
    return script


@fails_with(reverted(ZmqTransport._probe, "self._unwatch(connection.probing)", "pass"), raises=OSError)
def test_a_second_break_during_a_probe_does_not_crash_the_node(script):
    script.report(DISCONNECTED)
    probe, poll = script.connection.probing, select.poll()
    poll.register(probe, select.POLLOUT)
    assert poll.poll(20_000)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(script.connection, "probe", lambda watch: None)  # the next probe does not reuse the number
        script.report(CONNECTED, SUCCEEDED, DISCONNECTED)
    if handler := script.node._handlers.get(probe):  # the same poll has found the monitor and the probe ready
        handler()
    assert script.node.take_gone() == []


@fails_with(
    reverted(Connection._connect_again, "read_events(self.monitor)", "pass"),
    reverted(Connection.take_events, "if self._expects_connect:", "if False:"),
)
def test_late_failures_with_the_old_key_do_not_end_the_attempt_with_the_new_key(script):
    script.report(DISCONNECTED, CONNECTED, FAILED, DISCONNECTED)
    script.unread += CONNECTED, FAILED, DISCONNECTED, CONNECTED
    script.expire_timers()
    assert script.connection.key == NEW
    script.report(FAILED, DISCONNECTED)
    script.report(CONNECTED)
    script.expire_timers()
    assert script.connection.key == NEW
    script.report(FAILED, DISCONNECTED)  # this one does concern the new key
    script.expire_timers()
    assert script.connection.key == OLD


def test_an_abandoned_connection_does_not_count_as_working(script):
    script.report(DISCONNECTED, CONNECTED, FAILED, DISCONNECTED, CONNECTED)
    script.expire_timers()
    script.report(SUCCEEDED)
    assert not script.connection.connected
    script.report(CONNECTED, SUCCEEDED)
    assert script.connection.connected


@pytest.mark.long
def test_all_nodes_change_their_key_simultaneously_many_times(nodes):
    for keys in [Keys(NEW, previous_key=OLD), Keys(OLD, next_key=NEW)] * 10:
        for node in nodes:
            node.change_keys(keys, force=True)
        until(lambda keys=keys: all_use(keys.key, nodes), *nodes)
        assert not any(node.take_gone() for node in nodes)
