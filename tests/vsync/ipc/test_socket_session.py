"""Who is at the other end of a local socket."""

import struct
from types import SimpleNamespace

from vsync.ipc import socket_session


def test_large_user_and_group_ids_are_not_negative(monkeypatch):
    """The nodes would skip the message that creates a state with such an owner, so its program would hang."""
    monkeypatch.setattr(socket_session, "IS_LINUX", True)
    monkeypatch.setattr(socket_session.socket, "SO_PEERCRED", 17, raising=False)
    who = 7, 4_294_967_294, 1 << 31
    connection = SimpleNamespace(getsockopt=lambda *_: struct.pack("iII", *who))
    assert socket_session._credentials(connection) == who
