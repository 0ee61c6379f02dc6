"""One user's connections, requests and slow clients harm no other user."""

from __future__ import annotations

import contextlib
import os
import threading
import time

import pytest

from tests.vsync.bare_sessions import HELLO, read_frames
from tests.vsync.served import Served
from tests.waiting import until
from vsync.core.core import Push, Reply
from vsync.errors import NotConnected, RequestFailed
from vsync.ipc import server, socket_session
from vsync.ipc.framing import encode
from vsync.ipc.socket_channel import connect
from vsync.types import limits
from vsync.types.limits import Limit

ROOT, ANN, BOB, CAT = 0, *(os.geteuid() + number for number in (1, 2, 3))


class Host(Served):
    """A served loop to which any user can connect."""

    def __init__(self, folder, stack):
        super().__init__(folder)
        self.stack = stack
        self.uids = []  # of the connections that are not accepted yet

    def client(self, uid):
        self.uids.append(uid)
        return self.stack.enter_context(contextlib.closing(connect(str(self.path))))

    def silent(self, uid):
        self.uids.append(uid)
        return self.stack.enter_context(self.raw())

    def greeted(self, uid):
        connection = self.silent(uid)
        connection.sendall(HELLO)
        connection.recv(1 << 16)
        return connection

    def output(self, *outputs):
        self.loop.post(lambda: self.core.out.extend(outputs))

    @contextlib.contextmanager
    def standing_still(self):
        stands, goes = threading.Event(), threading.Event()
        self.loop.post(lambda: (stands.set(), goes.wait(60)))
        assert stands.wait(60)
        try:
            yield
        finally:
            goes.set()


@pytest.fixture
def start(tmp_path, monkeypatch):
    """Starts a host with other limits."""

    def start(**numbers):
        for name, value in numbers.items():
            monkeypatch.setattr(limits, name, value)
        host = Host(tmp_path, stack)
        stack.callback(host.stop)
        monkeypatch.setattr(socket_session, "_credentials", lambda _: (1, host.uids.pop(0), 1))
        return host

    monkeypatch.setattr(server, "SWEEP_US", 10_000)
    monkeypatch.setattr(limits, "GREETING_S", 600)
    with contextlib.ExitStack() as stack:
        yield start


def works(client):
    return client.call("fake", "echo", {"x": 1}, 20) == {"x": 1}


def test_each_user_has_a_share_of_connections_and_places_are_kept_for_operators(start):
    host = start(CONNECTIONS=Limit("connections", 2, 3), KEPT_CONNECTIONS=1)
    first, second = host.client(ANN), host.client(ANN)
    with pytest.raises(NotConnected, match=f"user {ANN} may have at most 2 connections"):
        host.client(ANN)
    assert works(host.client(BOB))
    with pytest.raises(NotConnected, match="all users together may have at most 3 connections"):
        host.client(CAT)
    assert works(host.client(ROOT))
    with pytest.raises(NotConnected, match="it has 4 connections already"):
        host.client(ROOT)
    first.close()
    until(lambda: host.core.closed)
    assert works(host.client(ANN))
    assert works(second)


def test_silent_connections_lock_nobody_else_out_and_are_closed(start, monkeypatch):
    host = start(CONNECTIONS=Limit("connections", 20, 30))
    silent = [host.silent(ANN) for _ in range(20)]
    silent[0].sendall(HELLO[:5])
    with pytest.raises(NotConnected, match="20 connections have sent no greeting"):
        host.client(ANN)
    others = host.client(ROOT), host.client(BOB)
    monkeypatch.setattr(limits, "GREETING_S", 0)
    for connection in silent:
        assert read_frames(connection) == [["error", "silent", "the client sent no greeting within 0 s"]]
    monkeypatch.setattr(limits, "GREETING_S", 600)
    assert all(map(works, (*others, host.client(ANN))))


def test_a_greeting_counts_that_came_while_the_daemon_stood_still(start, monkeypatch):
    host = start()
    late = host.silent(ANN)
    assert works(host.client(BOB))
    with host.standing_still():
        late.sendall(HELLO)
        monkeypatch.setattr(limits, "GREETING_S", 0)
        host.loop._server.sweep_at = 0
    assert b"welcome" in late.recv(1 << 16)


def test_waiting_requests_have_a_share_that_replies_and_ends_give_back(start):
    host = start(REQUESTS=Limit("waiting requests", 3, 10), FREE_REQUESTS=1)
    host.loop.releasing = frozenset({("fake", "push")})
    greedy, modest, other = host.client(ANN), host.client(ANN), host.client(BOB)
    waiting = [greedy.start("fake", "silence", {}) for _ in range(4)]
    with pytest.raises(RequestFailed, match=f"user {ANN} may have at most 3 waiting requests") as refused:
        works(greedy)
    assert refused.value.code == "too_many"
    greedy.call("fake", "push", {"kind": "k", "data": 1}, 20)
    other.start("fake", "silence", {})
    assert works(modest)
    assert works(other)
    host.output(Reply(1, 1, True, None))
    waiting[0].result(20)
    assert works(greedy)
    greedy.close()
    until(lambda: host.core.closed)
    for _ in range(3):
        modest.start("fake", "silence", {})
    assert works(modest)


def test_a_client_that_does_not_read_is_told_why_it_was_cut_off(start):
    host = start()
    stuck = host.greeted(ANN)
    host.output(*[Push(1, "fake", "k", bytes(10_000))] * 2000)
    until(lambda: host.core.closed)
    *pushes, last = read_frames(stuck)
    assert pushes
    assert all(push == [0, "fake", "k", bytes(10_000)] for push in pushes)
    assert last == ["error", "slow", "this client is too slow: it has left more than 16777216 bytes unread"]


def test_of_a_users_slow_connections_the_largest_go(start):
    host = start(MEMORY=Limit("bytes", 6_000_000, 100_000_000), SLOW_S=0)
    _, large, _ = host.greeted(ANN), host.greeted(ANN), host.greeted(BOB)
    host.output(*(Push(session, "fake", "k", bytes(10_000)) for session in [1] * 400 + [2, 3] * 500))
    until(lambda: host.core.closed)
    assert f"user {ANN} may have at most 6000000 bytes" in read_frames(large)[-1][2]
    assert works(host.client(ANN))
    assert host.core.closed == [2]


def test_half_a_request_counts_as_memory(start):
    host = start(MEMORY=Limit("bytes", 1000, 10_000), SLOW_S=0)
    stuck = host.greeted(ANN)
    stuck.sendall(encode([1, "fake", "echo", {"x": bytes(5000)}])[:-1])
    assert read_frames(stuck)[-1][:2] == ["error", "slow"]


@pytest.mark.parametrize(("uid", "burst"), [(BOB, 2), (BOB, 40), (ANN, 40)])
def test_a_single_request_does_not_wait_behind_a_flood(start, uid, burst):
    host = start()
    flood, single = [host.greeted(ANN) for _ in range(150)], host.client(uid)
    with host.standing_still():
        for connection in flood:
            connection.sendall(encode([0, "fake", "silence", {}]) * burst)
        single.post("fake", "single", {})
    until(lambda: len(host.core.requests) == 150 * burst + 1)
    assert [request[3] for request in host.core.requests].index(
        "single"
    ) <= server.FRAMES_PER_TURN + socket_session.FRAMES_IF_BUSY


def test_a_request_does_not_wait_behind_the_greetings_of_its_user(start):
    host = start()
    coming, single, opened = [host.silent(ANN) for _ in range(200)], host.client(ANN), []
    host.core.on_request = lambda *_: opened.append(len(host.core.opened) - 1)
    with host.standing_still():
        for connection in coming:
            connection.sendall(HELLO)
        single.post("fake", "single", {})
    assert until(lambda: opened)[0] <= server.FRAMES_PER_TURN


def test_clients_that_die_together_are_closed_in_portions(start):
    host = start()
    dying, in_turn = [host.greeted(ANN) for _ in range(20)], []

    def close_slowly(session, now):
        time.sleep(server.TURN_S)
        in_turn.append(host.loop.counters["turns"])

    host.core.close_session = close_slowly
    with host.standing_still():
        for connection in dying:
            connection.close()
    until(lambda: len(in_turn) == 20)
    assert max(map(in_turn.count, in_turn)) <= server.ENDS_PER_TURN


def test_a_held_session_waits_alone_and_loses_no_request(start):
    host = start()
    sender, other, sent = host.greeted(ANN), host.client(ANN), [0]
    host.core.release_sessions = lambda: host.core.under_way.release(sent[0])
    host.loop.post(lambda: host.core.under_way.held.update({1: 5}))
    until(lambda: host.core.under_way.held)
    sender.sendall(encode([0, "fake", "silence", {}]) * 10)
    sender.close()
    until(lambda: host.core.requests)
    assert works(other)
    assert works(other)
    assert [request[0] for request in host.core.requests] == [1, 2, 2]
    host.loop.post(lambda: sent.insert(0, 5))
    until(lambda: host.core.closed)
    assert len(host.core.requests) == 12


def test_a_push_for_many_sessions_is_encoded_once(start, monkeypatch):
    host = start()
    members, data, encoded = [host.greeted(ANN) for _ in range(5)], {"x": 1}, []
    monkeypatch.setattr(socket_session, "encode", lambda frame: encoded.append(frame) or encode(frame))
    host.output(*(Push(session, "fake", "k", data) for session in range(1, 6)))
    assert [member.recv(100) for member in members] == [encode([0, "fake", "k", data])] * 5
    assert len(encoded) == 1
