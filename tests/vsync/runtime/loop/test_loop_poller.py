"""The poller that a node's loop shares with its server."""

import contextlib
import os
import select

import pytest
import zmq

from vsync.runtime.loop import loop
from vsync.runtime.loop.loop import Poller


@pytest.fixture
def stack():
    with contextlib.ExitStack() as stack:
        yield stack


def readable(stack):
    descriptor = os.eventfd(1)
    stack.callback(os.close, descriptor)
    return descriptor


def test_many_busy_clients_do_not_hide_the_ring(stack, monkeypatch):
    monkeypatch.setattr(loop, "_MAX_EVENTS_IF_BUSY", 40)
    epoll = stack.enter_context(select.epoll())
    clients = {readable(stack) for _ in range(200)}
    for client in clients:
        epoll.register(client, select.EPOLLIN)
    ring = readable(stack)
    shared = Poller([ring], epoll)
    turns = [shared.wait(0) for _ in range(4)]
    assert all(ring in ready for ready in turns)
    assert set().union(*turns) == clients | {ring}


def test_clients_are_also_reported_together_with_zeromq_sockets(stack):
    epoll, client = stack.enter_context(select.epoll()), readable(stack)
    epoll.register(client, select.EPOLLIN)
    socket = stack.enter_context(stack.enter_context(zmq.Context()).socket(zmq.PULL))
    assert Poller([socket], epoll).wait(1000) == {client: select.EPOLLIN}


def test_the_epoll_set_of_the_server_stays_open(stack):
    epoll = stack.enter_context(select.epoll())
    Poller([readable(stack)], epoll).close()
    assert not epoll.closed
