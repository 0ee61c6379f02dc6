"""Deadlines and failed handshakes at the join port, on both of its sides."""

import contextlib
import socket
import ssl
import threading
import time

import pytest

from tests.vsync.key_stores import KEY
from tests.vsync.moving_name import open_at, point_names_at
from tests.waiting import until
from vsync.cluster.management import messages, port
from vsync.cluster.management.certificates import caller_context, pin_of, port_context
from vsync.cluster.management.changes import PASSING
from vsync.cluster.management.port_calls import HandshakeFailed, call
from vsync.errors import NotConnected, RequestFailed
from vsync.testing.local_cluster import free_ports
from vsync.transport.cluster_key import Keys

LIMIT_S = 1.0
ARGUMENTS = {"digest": bytes(16), "node": 1}


def context():
    return port_context(Keys(KEY), 1)


def node_address(join_port):
    return f"127.0.0.1:{join_port - 3}"


def ask(join_port, seconds=30):
    return call(node_address(join_port), {pin_of(KEY): b"secret"}, "get", ARGUMENTS, seconds)


def send_slowly(connection, data):
    """Each pause is far below the limit, and their sum is above it."""
    for byte in len(data).to_bytes(4, "big") + data:
        connection.send(bytes([byte]))
        time.sleep(2 * LIMIT_S / len(data))


@contextlib.contextmanager
def real_port(answer):
    (number,) = free_ports(1)
    with contextlib.closing(port.JoinPort(context, answer)) as listener:
        assert not listener.listen([node_address(number)])
        yield number


@contextlib.contextmanager
def fake_port(tls, serve):
    def run():
        with contextlib.suppress(OSError), tls.wrap_socket(listener.accept()[0], server_side=True) as connection:
            serve(connection)

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=run, daemon=True)
        thread.start()
        yield listener.getsockname()[1]
        thread.join(30)


def test_a_node_that_stops_during_a_call_lets_the_caller_try_again():
    """Otherwise one of several nodes that stop together gives up leaving the cluster."""

    def answer(request, source):
        raise NotConnected("left")

    with real_port(answer) as number, pytest.raises(RequestFailed) as refusal:
        ask(number)
    assert refusal.value.code in PASSING


def test_a_slow_caller_is_not_served_after_the_deadline(monkeypatch):
    monkeypatch.setattr(port, "CALL_S", LIMIT_S)
    served = []
    with (
        real_port(lambda request, _: served.append(request) or {}) as number,
        contextlib.suppress(OSError),
        caller_context().wrap_socket(socket.create_connection(("127.0.0.1", number), 30)) as connection,
    ):
        send_slowly(connection, messages.Request("get", b"secret", ARGUMENTS).encode())
        connection.recv(1)
    assert not served


def test_the_nodes_own_work_does_not_count_against_the_caller(monkeypatch):
    def answer(*_):
        time.sleep(port.CALL_S)
        return {"store": bytes(500_000)}

    monkeypatch.setattr(port, "CALL_S", 2 * LIMIT_S)
    with real_port(answer) as number:
        assert len(ask(number)["store"]) == 500_000


def test_a_slow_reply_does_not_hold_the_caller_beyond_its_deadline():
    reply = messages.encode_reply({"store": bytes(20)})
    with (
        fake_port(context(), lambda connection: send_slowly(connection, reply)) as number,
        pytest.raises(RequestFailed, match="timed out"),
    ):
        ask(number, LIMIT_S)


def test_a_failed_handshake_names_the_tls_policy():
    without_usable_key = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with fake_port(without_usable_key, print) as number, pytest.raises(HandshakeFailed, match=r"Ed25519.*policy"):
        ask(number)


def test_the_join_port_follows_its_host_name(monkeypatch):
    (number,) = free_ports(1)
    by_name = [f"localhost:{number - 3}"]
    with contextlib.closing(port.JoinPort(context, lambda request, source: {"store": b"moved"})) as listener:
        assert not listener.listen(by_name)
        assert (open_at(number), bool(listener.refresh_s)) == (["127.0.0.1"], True)
        point_names_at(monkeypatch, "127.0.0.2")
        until(lambda: not listener.listen(by_name) and open_at(number) == ["127.0.0.2"], "the moved port")
        assert call(f"127.0.0.2:{number - 3}", {pin_of(KEY): b"secret"}, "get", ARGUMENTS) == {"store": b"moved"}
        assert not listener.listen([node_address(number)])
        assert (open_at(number), listener.refresh_s) == (["127.0.0.1"], None)
