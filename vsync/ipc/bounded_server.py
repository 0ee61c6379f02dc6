"""A TCP server with a thread for each connection, of which there are only so many."""

from __future__ import annotations

import contextlib
import socket
from socketserver import BaseRequestHandler, ThreadingTCPServer
from typing import Any

from vsync.transport.address import include_ipv4


class BoundedServer(ThreadingTCPServer):
    """The oldest connection gives way to a new one. Else slow clients could keep all others out."""

    allow_reuse_address = daemon_threads = True
    most_connections: int

    def __init__(self, address: tuple[str, int], handler: type[BaseRequestHandler]) -> None:
        """Listen. Raises ``OSError``."""
        self.address_family = socket.AF_INET6 if ":" in address[0] else socket.AF_INET
        self._connections: list[socket.socket] = []
        super().__init__(address, handler)

    def server_bind(self) -> None:
        include_ipv4(self.socket)
        super().server_bind()

    def process_request(self, request: Any, client_address: Any) -> None:
        self._connections = [each for each in self._connections if each.fileno() >= 0] + [request]
        if len(self._connections) > self.most_connections:
            with contextlib.suppress(OSError):
                self._connections.pop(0).shutdown(socket.SHUT_RDWR)
        super().process_request(request, client_address)
