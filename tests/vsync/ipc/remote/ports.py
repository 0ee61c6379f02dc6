"""A real client port without a node. It works only when the test tells it to."""

import contextlib
import socket
import ssl
from types import SimpleNamespace

from vsync.ipc.framing import PROTOCOL_VERSION, encode
from vsync.ipc.remote.door import Door
from vsync.ipc.remote.key_list import read_key_list
from vsync.testing.local_cluster import free_ports

LONG_S = 60
WELCOME = {
    "session": 1, "node": {"id": 1, "name": "a"}, "cluster": "test", "lease_us": 1, "page": None, "wanted": True,
    "lineage": None, "version": "0.7.0",
}  # fmt: skip


class Port:
    def __init__(self, key_list):
        keys, self.context = read_key_list(str(key_list))
        admitted = SimpleNamespace(keys={key.certificate: key for key in keys.clients}, context=self.context)
        self.door = Door(f"127.0.0.1:{free_ports(1)[0]}", SimpleNamespace(admitted=admitted), self._admit)
        self.address = self.door._listener.getsockname()
        self.admitted = []
        self._stack = contextlib.ExitStack()
        self._stack.callback(self.door.close)

    @property
    def begun(self):
        """How many handshakes OpenSSL has begun."""
        return self.context.session_stats()["accept"]

    def _admit(self, connection, key, source):
        self.admitted.append(self._stack.enter_context(connection))

    def work(self):
        """Take a turn with a new budget, at a time when no connection is too old."""
        self.door.tick(0)
        self.door.turn()

    def work_until_idle(self):
        while self.door.epoll.poll(0):
            self.work()

    def welcome_all(self):
        """Answer as a node that grants locks."""
        for connection in self.admitted:
            with contextlib.suppress(OSError):
                connection.send(encode(["welcome", PROTOCOL_VERSION, WELCOME]) + encode(["lease", *[1] * 5]))

    def connect(self, context=None):
        """Return a connection that does not block. Nothing has been sent yet."""
        plain = self._stack.enter_context(socket.create_connection(self.address, LONG_S))
        plain.setblocking(False)
        plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if context is None:
            return plain
        return self._stack.enter_context(context.wrap_socket(plain, do_handshake_on_connect=False))

    def close(self):
        self._stack.close()


def step(client):
    """Continue a client's handshake as far as possible."""
    with contextlib.suppress(ssl.SSLWantReadError):
        client.do_handshake()
