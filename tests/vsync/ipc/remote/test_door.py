"""A node finishes handshakes before it begins more, and slow peers keep nobody out."""

import contextlib

import pytest

from tests.vsync.ipc.remote.ports import Port, step
from tests.waiting import until
from vsync.ipc.remote import door, handshakes
from vsync.ipc.remote.handshakes import MAX_PENDING
from vsync.ipc.remote.tls import client_context


@pytest.fixture
def port(files, monkeypatch):
    monkeypatch.setattr(door, "TURN_US", 1)  # one step in each turn
    with contextlib.closing(Port(files[0])) as port:
        yield port


def test_handshakes_are_finished_before_more_are_begun(port, files):
    context = client_context(str(files[1]))
    clients = [port.connect(context) for _ in range(30)]
    until(lambda: port.work() or len(port.door.strangers) == len(clients))
    for client in clients:
        step(client)
    while len(port.admitted) < len(clients):
        port.work()
        for client in clients:
            step(client)
        assert port.begun - len(port.admitted) <= len(clients) // 3


@pytest.mark.long
def test_a_crowd_beyond_the_limit_waits_in_the_backlog(port, files):
    context = client_context(str(files[1]))
    clients = [port.connect(context) for _ in range(MAX_PENDING + 20)]
    for client in clients:
        step(client)
    for count, client in enumerate(clients, 1):
        until(lambda: port.work() or step(client) or len(port.admitted) >= count)  # noqa: B023
    assert (port.begun, port.door.refused) == (len(clients), 0)


def test_peers_that_send_byte_by_byte_keep_nobody_out(port, files):
    slow = [port.connect() for _ in range(10)]
    until(lambda: port.work() or len(port.door.strangers) == len(slow))
    for peer in slow:
        peer.send(b"\x16\x03\x01\x10\x00")  # the header of a long handshake record
    client = port.connect(client_context(str(files[1])))
    for _ in range(500):
        for peer in slow:
            peer.send(b"\x01")
        step(client)
        port.work()
    assert len(port.admitted) == 1


def test_new_connections_displace_slow_peers_but_wait_for_answered_handshakes(port, files, monkeypatch):
    monkeypatch.setattr(handshakes, "MAX_PENDING", 2)
    monkeypatch.setattr(handshakes, "ANSWER_US", 10**9)
    port.connect().send(b"\x16")
    context = client_context(str(files[1]))
    clients = [port.connect(context) for _ in range(3)]
    for client in clients:
        step(client)
    until(lambda: port.work() or port.door.refused)
    for _ in range(20):
        port.work()
    assert port.door.refused == 1
    for count, client in enumerate(clients, 1):
        until(lambda: port.work() or step(client) or len(port.admitted) >= count)  # noqa: B023


def test_a_connection_that_was_closed_while_it_waited_costs_no_handshake(port, files):
    with port.connect(client_context(str(files[1]))) as client:
        step(client)
    port.work_until_idle()
    assert (port.begun, port.door.refused, port.door.strangers) == (0, 0, {})
