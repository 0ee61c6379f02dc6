"""Client keys and key lists as people save them."""

import contextlib
import os
import select
import socket
import ssl
import struct

import pytest

from tests.vsync.hand_saved import FORMS, save_again
from vsync import ClusterKey, NotConnected
from vsync.cluster.management.certificates import caller_context, port_context
from vsync.ipc.remote.key_list import read_key_list
from vsync.ipc.remote.tls import client_context
from vsync.transport.cluster_key import Keys


def shake_hands(key_list, key):
    keys, context = read_key_list(str(key_list))
    up, down = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = client_context(str(key)).wrap_bio(down, up), context.wrap_bio(up, down, server_side=True)
    for end in ends * 2:
        with contextlib.suppress(ssl.SSLWantReadError):
            end.do_handshake()
    assert ends[1].getpeercert(True) == keys.clients[0].certificate


@pytest.mark.parametrize("form", FORMS)
def test_files_that_were_saved_by_hand_work(files, form):
    for path in files:
        save_again(path, form)
    shake_hands(*files)


def test_without_files_in_memory_openssl_reads_the_files_themselves(files, monkeypatch):
    monkeypatch.setattr("ctypes.CDLL", lambda _: object())
    shake_hands(*files)


@pytest.mark.parametrize(
    ("change", "cause"),
    [
        (lambda key, _: "", "it has no -----BEGIN line"),
        (lambda key, _: key[:-40], "it has 1 complete certificates"),
        (lambda key, _: key.replace("\n", " "), "it has 0 complete certificates.* with its line breaks"),
        (lambda key, _: key[key.index("-----BEGIN CERT") :], "it is corrupt"),
        (lambda key, _: key * 2, "it has 4 complete certificates"),
        (lambda key, _: key.replace("\nMI", "\nM"), "it is corrupt"),
        (lambda key, _: key.replace("\nMI", "\nMü"), "it is corrupt"),
        (lambda _, key_list: key_list, "it is the key list"),
        (lambda *_: ClusterKey.generate().text(), "it is the cluster key"),
    ],
)
def test_the_refusal_of_a_client_key_names_the_cause(files, change, cause):
    files[1].write_text(change(files[1].read_text(), files[0].read_text()))
    with pytest.raises(NotConnected, match=f"is not a client key: {cause}"):
        client_context(str(files[1]))


@pytest.mark.parametrize("end", ["client", "node", "caller", "join port"])
def test_a_connection_that_is_reset_before_the_handshake_is_closed_at_once(files, end):
    """A daemon that stops resets the connections that it has not accepted yet."""
    context = {
        "client": lambda: client_context(str(files[1])),
        "node": lambda: read_key_list(str(files[0]))[1],
        "caller": caller_context,
        "join port": lambda: port_context(Keys(ClusterKey.generate()), 1),
    }[end]()
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as plain:
        with server.accept()[0] as other:
            other.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        assert select.select([plain], [], [], 30)[0]
        descriptor = plain.fileno()
        with pytest.raises(ConnectionResetError) as raised:  # its traceback keeps the socket from being collected
            context.wrap_socket(plain, server_side=end in ("node", "join port"))
        assert not os.path.exists(f"/proc/self/fd/{descriptor}"), raised
