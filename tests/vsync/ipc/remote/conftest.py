import contextlib
import socket
import ssl

import pytest

from vsync.ipc.remote.key_changes import add_key
from vsync.ipc.remote.key_list import read_key_list
from vsync.ipc.remote.tls import client_context


@pytest.fixture
def files(tmp_path):
    """A key list, and the client key that it admits."""
    paths = tmp_path / "clients.keys", tmp_path / "web.key"
    add_key(paths[0], "web", 1000, 1000, paths[1])
    return paths


@pytest.fixture
def tls_pair(files):
    """The non-blocking ends of a connection: the client's and the node's."""
    near, far = socket.socketpair()
    client = client_context(str(files[1])).wrap_socket(near, do_handshake_on_connect=False)
    node = read_key_list(str(files[0]))[1].wrap_socket(far, server_side=True, do_handshake_on_connect=False)
    with client, node:
        for end in (client, node) * 2:
            end.setblocking(False)
            with contextlib.suppress(ssl.SSLWantReadError):
                end.do_handshake()
        yield client, node
