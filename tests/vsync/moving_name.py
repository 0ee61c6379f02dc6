"""A host name that gets another IP address, for the tests of ports that follow it."""

import socket

from vsync.transport import host_names


def point_names_at(monkeypatch, *numbers):
    """From now on, the lookups in the background find these IP addresses for every name."""
    monkeypatch.setattr(host_names, "AGAIN_US", 0)
    monkeypatch.setattr(host_names, "getaddrinfo", lambda *_, **__: [(0, 0, 0, "", (each, 0)) for each in numbers])


def open_at(port):
    """Return at which of the first loopback addresses this port accepts connections."""

    def accepts(number):
        with socket.socket() as client:
            return client.connect_ex((number, port)) == 0

    return [number for number in ("127.0.0.1", "127.0.0.2", "127.0.0.3") if accepts(number)]
