"""No test of the transports asks a real name server."""

from __future__ import annotations

import socket
import threading

import pytest


class NameServer(dict):
    """IP addresses by name. A lookup of a name in ``silent`` hangs until the test ends."""

    def __init__(self):
        super().__init__(localhost=["127.0.0.1"])
        self.silent, self.asked, self.ended = set(), [], threading.Event()

    def getaddrinfo(self, host, port, **_):
        host.encode("idna")  # as the real one does
        self.asked.append(host)
        if host in self.silent:
            self.ended.wait()
        if host not in self:
            raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
        return [socket.getaddrinfo(number, port, flags=socket.AI_NUMERICHOST)[0] for number in self[host]]


@pytest.fixture(autouse=True)
def dns(monkeypatch):
    server = NameServer()
    monkeypatch.setattr("vsync.transport.host_names.getaddrinfo", server.getaddrinfo)
    yield server
    server.ended.set()


@pytest.fixture
def hurry(monkeypatch):
    """What does not work is tried again sooner."""
    times = {"routes.CHECK": 20, "routes.TRY": 250, "host_names.AGAIN": 20, "host_names.PATIENCE": 100}
    for name, ms in times.items():
        monkeypatch.setattr(f"vsync.transport.{name}_US", ms * 1000)
