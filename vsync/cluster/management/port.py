"""The join port of a node: TLS, with a thread for each connection, so that no caller holds the ring up."""

from __future__ import annotations

import contextlib
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterable, Mapping
from socketserver import BaseRequestHandler
from typing import Any

from vsync.cluster.keystore.ports import join_address
from vsync.cluster.management import messages
from vsync.errors import NotConnected, RequestFailed, VsyncError
from vsync.helpers.forked import close_in_child
from vsync.helpers.url import host_and_port, host_text
from vsync.ipc.bounded_server import BoundedServer
from vsync.ipc.portability import without_sigpipe
from vsync.ipc.remote.tls import reason
from vsync.transport.address import ip_version
from vsync.transport.host_names import FOLLOW_US, HostNames

CALL_S = 5.0  #: for handshake, request and reply together; the node's own work does not count

Answer = Callable[[messages.Request, str], Mapping[str, Any]]  #: gets the caller's IP address, too


class _Listener(BoundedServer):
    most_connections = request_queue_size = 32

    def __init__(self, address: str, context: Callable[[], ssl.SSLContext], answer: Answer) -> None:
        self._context, self._answer, self._closed = context, answer, False
        super().__init__(host_and_port(address), BaseRequestHandler)
        host, port = host_and_port(address)
        self.bound = host_text(host if ip_version(host) else self.socket.getsockname()[0], port)
        threading.Thread(target=self._run, name="vsync-join-port", daemon=True).start()

    def close(self) -> None:
        self._closed = True
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)

    def _run(self) -> None:
        with self:
            while not self._closed:
                self.handle_request()

    def get_request(self) -> tuple[socket.socket, Any]:
        try:
            return super().get_request()
        except OSError:
            if not self._closed:  # without descriptors the listener stays ready
                threading.Event().wait(0.1)
            raise

    def finish_request(self, request: Any, client_address: Any) -> None:
        # TLS takes a socket over, and the server needs its own to end the oldest connection.
        with contextlib.suppress(OSError), request.dup() as plain:
            deadline = time.monotonic() + CALL_S
            plain.settimeout(CALL_S)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            with without_sigpipe(lambda: self._context().wrap_socket(plain, server_side=True)) as connection:
                data = messages.receive(connection, messages.MAX_REQUEST, deadline)
                unused = messages.time_left(deadline)
                reply = messages.encode_reply(self._result(data, client_address[0]))
                messages.send(connection, reply, time.monotonic() + unused)

    def _result(self, data: bytes, source: str) -> Mapping[str, Any] | RequestFailed:
        try:
            return self._answer(messages.Request.decode(data), source)
        except RequestFailed as e:
            return e
        except NotConnected as e:  # the caller should try again in the next view, which lacks this node
            return RequestFailed("busy", f"it has just stopped ({e})")
        except VsyncError as e:
            return RequestFailed("failed", str(e))


class JoinPort:
    """Listens at each address of the node, and follows host names."""

    def __init__(self, context: Callable[[], ssl.SSLContext], answer: Answer) -> None:
        self._context, self._answer = context, answer
        self._listeners: dict[str, _Listener] = {}
        self._lock, self._closed = threading.Lock(), False
        self._names = HostNames()
        self.refresh_s: float | None = None  #: when to repeat ``listen``; ``None`` if no address has a host name
        close_in_child(self._drop)

    def listen(self, addresses: Iterable[str]) -> str:
        """Listen beside these addresses of the ring, and at no others. Return what has failed, or nothing."""
        wanted, trouble = [join_address(address) for address in addresses], ""
        with self._lock:
            for address in self._listeners.keys() - set(wanted):
                self._listeners.pop(address).close()
            for address in self._listeners:
                self._follow_name(address)
            has_names = not all(ip_version(host_and_port(address)[0]) for address in wanted)
            self.refresh_s = FOLLOW_US / 1e6 if has_names else None
            for address in [] if self._closed else [each for each in wanted if each not in self._listeners]:
                try:
                    self._listeners[address] = _Listener(address, self._context, self._answer)
                except (OSError, ValueError) as e:
                    trouble = (
                        f"the join port {address} cannot be opened: {reason(e)}; "
                        "stop any process that is using this port"
                    )
        return trouble

    def close(self) -> None:
        self._closed = True
        self.listen(())

    def _follow_name(self, address: str) -> None:
        previous = self._listeners[address]
        for alternative in self._names.alternatives(address, previous.bound):
            with contextlib.suppress(OSError, ValueError):
                self._listeners[address] = _Listener(alternative, self._context, self._answer)
                previous.close()
                return

    def _drop(self) -> None:
        for listener in self._listeners.values():
            listener.socket.close()
