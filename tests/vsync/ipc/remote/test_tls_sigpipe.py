"""OpenSSL raises no SIGPIPE on a closed connection. It also writes when it reads, to send an alert."""

import contextlib
import os
import socket
import time
from types import SimpleNamespace

import pytest

from tests.vsync.ipc.remote.ports import LONG_S, Port, step
from tests.vsync.ipc.sigpipe import no_sigpipe, refuse_writes
from tests.vsync.key_stores import KEY
from vsync import NotConnected, RequestFailed
from vsync.cluster.management import messages, port_calls
from vsync.cluster.management.certificates import caller_context, port_context
from vsync.cluster.management.port import _Listener
from vsync.ipc.remote import dial
from vsync.ipc.remote.shared_tls import SharedTls
from vsync.ipc.remote.tls import client_context
from vsync.ipc.remote.tunnel import Tunnel
from vsync.ipc.server import Server
from vsync.transport.cluster_key import Keys

DAMAGED_RECORD = b"\x17\x03\x03\x00\x20" + bytes(32)


def test_a_request_to_a_node_that_has_gone(tls_pair):
    tls = SharedTls(tls_pair[0])
    refuse_writes(tls_pair[1])
    with no_sigpipe():
        if not tls.try_write(b"request"):
            tls.unsent.extend(b"request")
        tls.flush()
    assert not tls.unsent


def test_a_read_from_a_node_that_has_gone(tls_pair):
    tls = SharedTls(tls_pair[0])
    refuse_writes(tls_pair[1])
    os.write(tls_pair[1].fileno(), DAMAGED_RECORD)
    with no_sigpipe(), pytest.raises(OSError):
        tls.receive()


def test_a_read_from_a_client_that_has_gone(tls_pair):
    refuse_writes(tls_pair[0])
    os.write(tls_pair[0].fileno(), DAMAGED_RECORD)
    with no_sigpipe():
        assert not Server._receive(None, SimpleNamespace(queued=False, connection=tls_pair[1]))


@pytest.mark.parametrize("was_used", [False, True])
def test_a_bye_to_a_node_that_has_gone(tls_pair, was_used):
    refuse_writes(tls_pair[1])
    with no_sigpipe():
        if was_used:
            Tunnel._say_bye(SimpleNamespace(_far=SharedTls(tls_pair[0]), backlog=[]))
        else:
            dial.Line(("a", 1), tls_pair[0], None, {}, None).close()


@pytest.fixture
def broken_connections(monkeypatch):
    """The address of a server. Writes to it fail, as they do after a reset or when ``dial`` has withdrawn."""

    def connect(*args, create_connection=socket.create_connection):
        connection = create_connection(*args)
        connection.shutdown(socket.SHUT_RDWR)
        return connection

    monkeypatch.setattr(socket, "create_connection", connect)
    monkeypatch.setattr(dial, "_failed", {})
    with socket.create_server(("127.0.0.1", 0)) as server:
        yield server.getsockname()


def test_a_handshake_with_a_node_that_has_gone(broken_connections, files):
    with no_sigpipe(), pytest.raises(NotConnected):
        dial.dial(f"vsync://127.0.0.1:{broken_connections[1]}?key={files[1]}", "test")


def test_a_handshake_with_a_client_that_has_gone(files):
    with contextlib.closing(Port(files[0])) as port:
        client = port.connect(client_context(str(files[1])))
        port.work_until_idle()
        ((descriptor, stranger),) = port.door.strangers.items()
        step(client)
        assert port.door.epoll.poll(LONG_S)
        stranger.connection.shutdown(socket.SHUT_WR)
        with no_sigpipe():
            port.door._shake(descriptor)
        assert not port.door.strangers


def test_a_call_at_a_join_port_that_has_gone(broken_connections):
    with no_sigpipe(), pytest.raises(RequestFailed):
        port_calls.certificate_at(f"127.0.0.1:{broken_connections[1] - 3}")


def test_a_join_port_whose_caller_has_gone():
    listener = SimpleNamespace(_context=lambda: port_context(Keys(KEY), 1))
    with (
        socket.create_server(("127.0.0.1", 0)) as server,
        socket.create_connection(server.getsockname()) as plain,
        server.accept()[0] as request,
        caller_context().wrap_socket(plain, do_handshake_on_connect=False) as caller,
    ):
        caller.setblocking(False)
        step(caller)
        request.shutdown(socket.SHUT_WR)
        with no_sigpipe():
            _Listener.finish_request(listener, request, ("127.0.0.1", 1))


def test_a_message_of_the_join_port_to_a_peer_that_has_gone(tls_pair):
    deadline = time.monotonic() + LONG_S
    refuse_writes(tls_pair[1])
    os.write(tls_pair[1].fileno(), DAMAGED_RECORD)
    with no_sigpipe(), pytest.raises(OSError):
        messages.receive(tls_pair[0], 100, deadline)
    refuse_writes(tls_pair[0])
    with no_sigpipe(), pytest.raises(BrokenPipeError):
        messages.send(tls_pair[1], b"request", deadline)
