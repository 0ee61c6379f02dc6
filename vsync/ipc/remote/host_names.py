"""Resolve the host names of nodes, remember their addresses for the life of the process, and connect to them.

A client must reach another node within the keep time of its locks, and a silent name server can take longer than
that. An outdated address is harmless, because a node must prove that it belongs to the cluster.
"""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import itertools
import math
import os
import select
import socket
import threading
import time
from collections.abc import Mapping, Sequence
from typing import Any

from vsync.helpers.polling import new_poll

ANSWER_S = 1.0  #: a name server that takes longer is not waited for, if the name's addresses are remembered
NEXT_ADDRESS_S = 0.25  #: after this time without an answer, the next address of a host is tried too (RFC 8305)
#: If a host refuses at its last address, its daemon is probably down, and a firewall drops the earlier attempts.
#: They get only this much more time, which is enough for TCP to repeat a lost packet.
AFTER_REFUSAL_S = 1.0

Address = tuple[str, int]

_remembered: dict[Address, list[Address]] = {}
_lookups: dict[Address, _Lookup] = {}  # the latest one of each name


def resolve(host: Address) -> list[Address]:
    """Return the addresses of a host, or the last known ones if the lookup fails or is slow. Raises ``OSError``."""
    if _is_numeric(host):
        return [host]
    if host not in _remembered:
        return _look_up(host)
    lookup = _running_lookup(host)
    lookup.join(max(lookup.deadline - time.monotonic(), 0))
    return _remembered[host]


def refresh(waits: Mapping[Address, float]) -> None:
    """Look up these names concurrently. Wait for each at most its number of seconds, and at most ``ANSWER_S``."""
    began = time.monotonic()
    for lookup in [_running_lookup(host) for host in waits if not _is_numeric(host)]:
        lookup.join(max(min(lookup.deadline, began + waits[lookup.host]) - time.monotonic(), 0))


def remembered(host: Address) -> list[Address]:
    """Return the last known addresses of a name, without asking the name server."""
    return _remembered.get(host, [])


def connect(host: Address, timeout: float) -> socket.socket:
    """Like ``socket.create_connection``, but a silent address does not delay the others. Raises ``OSError``."""
    return connect_to_any([host] if _is_numeric(host) else _addresses_of(host), timeout)


def connect_to_any(addresses: Sequence[Address], timeout: float) -> socket.socket:
    """Return the first connection that one of these IP addresses accepts. Raises the error of the last address."""
    if len(addresses) == 1:
        return socket.create_connection(addresses[0], timeout)
    with contextlib.closing(_Race()) as race:
        for address in addresses:
            race.start(address)
            if winner := race.wait(timeout if address == addresses[-1] else NEXT_ADDRESS_S, until_failure=True):
                break
        else:
            if race.error is None:
                raise TimeoutError("timed out")
            is_refused = isinstance(race.error, ConnectionRefusedError)
            if not (winner := race.wait(min(timeout, AFTER_REFUSAL_S) if is_refused else timeout)):
                raise race.error
    winner.settimeout(timeout)
    return winner


class _Race:
    """Concurrent attempts to connect."""

    def __init__(self) -> None:
        self.error: OSError | None = None  #: of the latest attempt
        self._latest = -1
        self._pending: dict[int, socket.socket] = {}  # by descriptor

    def start(self, address: Address) -> None:
        self.error, self._latest = None, -1
        try:
            family, kind, _, _, target = socket.getaddrinfo(*address, type=socket.SOCK_STREAM)[0]
            attempt = socket.socket(family, kind)
        except OSError as error:  # for example, the kernel has no IPv6
            self.error = error
            return
        self._latest = attempt.fileno()
        self._pending[self._latest] = attempt
        attempt.setblocking(False)
        if (code := attempt.connect_ex(target)) not in (0, errno.EINPROGRESS, errno.EAGAIN):
            self._fail(self._latest, code)

    def wait(self, seconds: float, until_failure: bool = False) -> socket.socket | None:
        """Return the first connection, if any. ``until_failure``: give up when the latest attempt has failed."""
        deadline = time.monotonic() + seconds
        while self._pending and not (until_failure and self.error) and (rest := deadline - time.monotonic()) > 0:
            poll = new_poll()
            for descriptor in self._pending:
                poll.register(descriptor, select.POLLOUT)
            for descriptor, _ in poll.poll(math.ceil(rest * 1000)):
                if not (code := self._pending[descriptor].getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)):
                    return self._pending.pop(descriptor)
                self._fail(descriptor, code)
        return None

    def close(self) -> None:
        for attempt in self._pending.values():
            attempt.close()

    def _fail(self, descriptor: int, code: int) -> None:
        self._pending.pop(descriptor).close()
        if descriptor == self._latest:
            self.error = OSError(code, os.strerror(code))


class _Lookup(threading.Thread):
    """A lookup in the background. An answer after the deadline is still remembered."""

    def __init__(self, host: Address) -> None:
        super().__init__(name="vsync-resolve", daemon=True)
        self.host = host
        self.deadline = time.monotonic() + ANSWER_S

    def run(self) -> None:
        with contextlib.suppress(OSError):
            _look_up(self.host)


def _running_lookup(host: Address) -> _Lookup:
    """Start a lookup unless one is running, so that threads do not pile up behind a silent name server."""
    lookup = _lookups.get(host)
    if lookup is None or not lookup.is_alive():
        lookup = _Lookup(host)
        lookup.start()
        _lookups[host] = lookup
    return lookup


def _look_up(host: Address) -> list[Address]:
    found = _remembered[host] = _addresses_of(host)
    return found


def _addresses_of(host: Address) -> list[Address]:
    """The families alternate, because a firewall may drop all of one."""
    try:
        infos = socket.getaddrinfo(*host, type=socket.SOCK_STREAM)
    except UnicodeError as error:
        raise socket.gaierror(socket.EAI_NONAME, "that is not a valid host name") from error
    families: dict[int, list[Address]] = {}
    for family, _, _, _, target in infos:
        families.setdefault(family, []).append((_with_scope(target), host[1]))
    return list(dict.fromkeys(each for turn in itertools.zip_longest(*families.values()) for each in turn if each))


def _with_scope(socket_address: tuple[Any, ...]) -> str:
    """Return the IP address as text. A link-local IPv6 address includes its interface."""
    match socket_address:
        case (ip, _, _, scope) if scope:
            return f"{ip}%{scope}"
    return str(socket_address[0])


def _is_numeric(host: Address) -> bool:
    try:
        ipaddress.ip_address(host[0])
    except ValueError:
        return False
    return True
