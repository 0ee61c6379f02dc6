"""A remote client's request for the lease does not wait behind its other requests."""

import contextlib
import ssl
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from tests.vsync.bare_sessions import HELLO
from vsync.helpers.clock import boot_us
from vsync.ipc.framing import Decoder, encode
from vsync.ipc.remote.handshakes import TICK_US
from vsync.ipc.remote.key_list import read_key_list
from vsync.ipc.remote.lease import Answer
from vsync.ipc.remote.server import RemoteServer
from vsync.testing.local_cluster import free_ports
from vsync.types import limits
from vsync.types.timing import Timing


def releases(count):
    return b"".join(encode([0, "dlm", "unlock", {"h": h}]) for h in range(count))


class Connected:
    """A server with one remote session. The node stops taking its requests after the first one."""

    def __init__(self, folder, key_list, tls_pair):
        self.client, node_end = tls_pair
        self.handled, self.answers, self._decoder, self._now = [], [], Decoder(), boot_us()
        remote = {"keys": str(key_list), "listen": f"127.0.0.1:{free_ports(1)[0]}", "timeout_ms": 600_000}
        config = SimpleNamespace(
            sections={"remote": remote}, timing=Timing(), quorum=Mock(excludes=True), uid=0, _settings=None
        )
        self.server = RemoteServer(
            folder / "d.sock", folder, Mock(config=config, new_session=lambda: 1, session_request=self._request)
        )
        self.server._admit(node_end, read_key_list(str(key_list))[0].clients[0], "test")
        self.client.send(HELLO)
        self.server.turn()
        self.session = self.server.sessions[1]

    def _request(self, session, rid, service, verb, args):
        self.handled.append(args["h"])
        if len(self.handled) == 1:
            self.session.hold(True)

    def send(self, data):
        """Let the server work, for long enough to read all this. Return how many bytes the socket has not taken."""
        for _ in range(100):
            with contextlib.suppress(ssl.SSLWantWriteError, BlockingIOError):
                while data:
                    data = data[self.client.send(data[:4096]) :]
            self._work()
        return len(data)

    def _work(self):
        self._now += TICK_US
        self.server.turn()
        self.server.sweep(self._now)
        self.session.lease(1, boot_us() + Timing().lease)
        self.session.flush()
        with contextlib.suppress(ssl.SSLWantReadError, BlockingIOError):
            self._decoder.feed(self.client.recv(1 << 16))
        while frame := self._decoder.next():
            assert frame[0] == "lease"
            self.answers.append(Answer.of(frame).asked)


@pytest.fixture
def remote(tmp_path, files, tls_pair):
    connected = Connected(tmp_path, files[0], tls_pair)
    yield connected
    connected.server.close("stopped", "")


def test_the_lease_does_not_wait_behind_the_releases_of_its_own_session(remote):
    assert not remote.send(releases(10_000) + encode(["lease", 7]))
    assert (remote.handled, remote.answers[-1:]) == ([0], [7])


def test_the_other_requests_keep_their_order_and_no_old_lease_follows_a_newer_one(remote):
    remote.send(releases(300) + encode(["lease", 7]) + releases(300) + encode(["lease", 8]) + releases(300))
    remote.answers.clear()
    remote.session.hold(False)
    remote.send(b"")
    remote.send(encode(["lease", 9]))
    assert remote.handled == 3 * list(range(300))
    assert set(remote.answers) - {8} == {9}


def test_a_request_for_the_lease_may_arrive_in_pieces(remote):
    frame = encode(["lease", 7])
    remote.send(releases(10) + frame[:-1])
    assert not remote.answers
    remote.send(frame[-1:])
    assert remote.answers[-1:] == [7]


def test_a_request_that_contains_such_bytes_is_no_request_for_the_lease(remote):
    remote.send(releases(10) + encode([0, "dlm", "unlock", {"h": 1, "value": encode(["lease", 7])}]))
    assert not remote.answers


def test_an_invalid_request_for_the_lease_closes_the_session_in_its_turn(remote):
    remote.send(releases(10) + encode(["lease", -1]))
    remote.session.hold(False)
    remote.server.turn()
    assert (remote.handled, remote.session.end_code) == (list(range(10)), "protocol")


def test_a_user_cannot_fill_the_memory_of_the_node(remote, monkeypatch):
    monkeypatch.setattr(limits, "READ_AHEAD", 100_000)
    assert remote.send(releases(1_000) * 100)
    assert 100_000 <= remote.session.decoder.size < 200_000
