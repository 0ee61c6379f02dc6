"""The TCP port of a node, and its *strangers*: connections that have not proved a client key yet.

Only OpenSSL reads a stranger's bytes. Strangers are limited in number, in age, and in the time that they take from
the ring. A handshake that proves a key gets its time back, or many clients that come at once would lock each other
out. That time may be of an earlier tick, so the door opens wider while all who come have a key.
"""

from __future__ import annotations

import contextlib
import errno
import resource
import select
import socket
import ssl
from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from vsync import limits
from vsync.errors import TransportError
from vsync.helpers.clock import boot_us
from vsync.helpers.logs import get_logger
from vsync.helpers.url import host_and_port
from vsync.ipc.remote.key_list import ClientKey
from vsync.ipc.remote.key_watch import ClientKeys
from vsync.ipc.remote.tls import reason
from vsync.ipc.room import KEPT_DESCRIPTORS, NO_DESCRIPTORS, OWN_DESCRIPTORS
from vsync.transport.host_names import HostNames

__all__ = ["STRANGERS", "TICK_US", "Door"]

STRANGERS = 128  #: one more ends the oldest of the address that has most
BACKLOG = 4096
TICK_US = 100_000
BUDGET_US = 20_000  #: of each tick, for all strangers
STEPS_PER_TURN = 4
LOG_US = 10_000_000  #: between two lines about refusals
_MISSING_ADDRESS = errno.EADDRNOTAVAIL, socket.EAI_AGAIN, socket.EAI_NONAME, socket.EAI_NODATA

_log = get_logger("vsync.ipc")


class _Stranger(NamedTuple):
    connection: ssl.SSLSocket
    source: str
    since: int


def _listen(address: str) -> socket.socket:
    host, port = host_and_port(address)
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listener = socket.create_server((host, port), family=family, backlog=BACKLOG, dualstack_ipv6=host == "::")
    listener.setblocking(False)
    return listener


class Door:
    """Listens at ``address``, and calls ``admit`` with connection, key and source. Raises ``TransportError``.

    A managed node also starts while its host lacks the address, or cannot look it up. Its port opens later.
    """

    def __init__(
        self, address: str, keys: ClientKeys, admit: Callable[[ssl.SSLSocket, ClientKey, str], None]
    ) -> None:
        self._address, self._names = address, HostNames()
        self._listener: socket.socket | None = None
        try:
            self._listener = _listen(address)
        except (OSError, ValueError) as e:
            why = f"cannot listen on {address}: {reason(e)}"
            may_come_later = isinstance(e, OSError) and e.errno in _MISSING_ADDRESS
            if not (keys.stored.managed and may_come_later):
                remedy = "free that port, or set" if keys.stored.managed else "correct"
                raise TransportError(f"{why}; {remedy} [remote] listen") from e
            _log.warning(
                "not_listening",
                address=address,
                why=f"{why}; the client port will open when the address is available",
            )
        self._keys = keys
        self._admit = admit
        self.epoll = select.epoll()  #: readable when ``turn`` has something to do
        if self._listener is not None:
            self.epoll.register(self._listener, select.EPOLLIN)
        self.strangers: dict[int, _Stranger] = {}  #: by descriptor, the oldest first
        self.budget = BUDGET_US  #: what is left until the next ``tick``
        self._spent: dict[int, int] = {}  # µs, by the descriptor of a stranger whose handshake has begun
        self.refused = 0
        self.last_refusal: tuple[str, str, int] | None = None  #: source, reason, time
        self._quiet_until = 0

    def turn(self) -> None:
        """Accept connections and go on with handshakes. Never blocks."""
        for descriptor, events in self.epoll.poll(0, STEPS_PER_TURN):
            began, spent, proved = boot_us(), self._spent.get(descriptor), False
            if self._listener is not None and descriptor == self._listener.fileno():
                self._accept(self._listener, began)
            elif descriptor in self.strangers and events & select.EPOLLRDHUP and spent is None:
                self._forget(descriptor).connection.close()  # its client has given up, or has another node
            elif descriptor in self.strangers:
                proved = self._shake(descriptor)
            took = boot_us() - began
            if descriptor in self.strangers:
                self._spent[descriptor] = (spent or 0) + took
            self.budget = min(self.budget + (spent or 0), TICK_US) if proved else self.budget - took

    def tick(self, now: int) -> None:
        """Renew the budget, and close the strangers that are too old."""
        self.budget = BUDGET_US
        if self._listener is None:
            self._try_to_listen()
        for descriptor, stranger in list(self.strangers.items()):
            if now - stranger.since >= limits.GREETING_S * 1_000_000:
                self._refuse(descriptor, f"it did not authenticate within {limits.GREETING_S} s")

    def close(self) -> None:
        """Close all descriptors. Nothing is sent or unregistered, so a forked child may call it."""
        while self.strangers:
            self.strangers.popitem()[1].connection.close()
        if self._listener is not None:
            self._listener.close()
        self.epoll.close()

    def _try_to_listen(self) -> None:
        """Another thread looks a name up, so the ring never waits for a name server."""
        self._names.ask(self._address)
        for address in self._names.numeric(self._address):
            with contextlib.suppress(OSError, ValueError):
                self._listener = _listen(address)
                self.epoll.register(self._listener, select.EPOLLIN)
                return

    def _accept(self, listener: socket.socket, now: int) -> None:
        try:
            plain, (source, *_) = listener.accept()
        except OSError:  # without descriptors the listener stays ready
            self.budget = 0
            return
        with plain:
            try:
                plain.setblocking(False)
                plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                plain.getpeername()  # fails if it is reset already
                context = self._keys.admitted.context
                connection = context.wrap_socket(plain, server_side=True, do_handshake_on_connect=False)
            except OSError:
                return
        descriptor = connection.fileno()
        self.strangers[descriptor] = _Stranger(connection, source, now)
        self.epoll.register(descriptor, select.EPOLLIN | select.EPOLLRDHUP)
        if descriptor >= resource.getrlimit(resource.RLIMIT_NOFILE)[0] - OWN_DESCRIPTORS - 2 * KEPT_DESCRIPTORS:
            self._refuse(descriptor, f"the daemon is full: {NO_DESCRIPTORS}")
        elif len(self.strangers) > STRANGERS:
            counts = Counter(each.source for each in self.strangers.values())
            oldest = max(self.strangers, key=lambda each: counts[self.strangers[each].source])
            self._refuse(oldest, f"more than {STRANGERS} connections are unauthenticated")

    def _shake(self, descriptor: int) -> bool:
        """Go on with a handshake. Return True if it has proved a key."""
        connection, source, _ = self.strangers[descriptor]
        try:
            connection.do_handshake()
            key = self._keys.admitted.keys[connection.getpeercert(binary_form=True) or b""]
        except ssl.SSLWantReadError:
            self.epoll.modify(descriptor, select.EPOLLIN)
        except ssl.SSLWantWriteError:
            self.epoll.modify(descriptor, select.EPOLLOUT)
        except (ssl.SSLCertVerificationError, KeyError):
            self._refuse(descriptor, "its key is revoked, or not in this node's list")
        except (ssl.SSLEOFError, ssl.SSLZeroReturnError, ConnectionError):  # a monitor has tried the port
            self._forget(descriptor).connection.close()
        except OSError as e:
            self._refuse(descriptor, f"TLS has failed: {reason(e)}")
        else:
            self._admit(self._forget(descriptor).connection, key, source)
            return True
        return False

    def _forget(self, descriptor: int) -> _Stranger:
        self.epoll.unregister(descriptor)
        self._spent.pop(descriptor, None)
        return self.strangers.pop(descriptor)

    def _refuse(self, descriptor: int, why: str) -> None:
        (connection, source, _), now = self._forget(descriptor), boot_us()
        connection.close()
        self.refused += 1
        self.last_refusal = source, why, now
        if now >= self._quiet_until:
            self._quiet_until = now + LOG_US
            _log.warning("remote_client_refused", source=source, why=why, refused=self.refused)
