"""Where host names lead. Each name is looked up by a thread of its own, so a silent name server delays nobody."""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path
from socket import SOCK_STREAM, getaddrinfo

from vsync.helpers.clock import boot_us
from vsync.transport.address import ip_version, is_loopback, is_lost, join_address
from vsync.types.node_list import parse_address

HOSTS = Path("/etc/hosts")
AGAIN_US = 2_000_000  #: the least time between two lookups of a name
PATIENCE_US = 1_000_000  #: a name without an answer counts as unknown after this time
FOLLOW_US = 5_000_000  #: between two checks of a port that was opened by name
POLL_S = 0.1
MAX_NAMES = 1024


class _Name:
    """One host name. Its last answer stays when a lookup fails."""

    def __init__(self, host: str) -> None:
        self.host = host
        self.numbers: tuple[str, ...] = ()
        self.line = ""  #: the line of the hosts file that leads to the loopback
        self.answered = threading.Event()  #: the first lookup has ended
        self.due = boot_us() + PATIENCE_US
        self._again_at = 0
        self._thread: threading.Thread | None = None

    def ask(self, now: int) -> None:
        if now >= self._again_at and not (self._thread is not None and self._thread.is_alive()):
            self._again_at = now + AGAIN_US
            self._thread = threading.Thread(target=self._look_up, name="vsync-resolve", daemon=True)
            with contextlib.suppress(RuntimeError):  # the process may have no more threads now
                self._thread.start()

    @property
    def awaited(self) -> bool:
        return not self.answered.is_set() and boot_us() < self.due

    def wait(self) -> bool:
        """Return false if the first answer is overdue."""
        return self.answered.wait(max(0, self.due - boot_us()) / 1e6)

    def _look_up(self) -> None:
        with contextlib.suppress(OSError, ValueError):  # ValueError: no host can have such a name
            found = [row[4] for row in getaddrinfo(self.host, None, type=SOCK_STREAM)]
            numbers = [f"{at[0]}%{at[3]}" if len(at) == 4 and at[3] else str(at[0]) for at in found]
            self.line = _hosts_line(self.host) if all(map(is_loopback, numbers)) else ""
            # Name servers shuffle them. IPv4 comes first, because firewalls more often drop IPv6.
            self.numbers = tuple(sorted(set(numbers), key=lambda each: (":" in each, each)))
        self.answered.set()


class HostNames:
    """The answers so far. Addresses are ``host:port``; one with an IP address leads to itself."""

    def __init__(self) -> None:
        self._names: dict[str, _Name] = {}
        self.skipped: set[str] = set()  #: the names for which ``resolve`` has given up waiting

    def ask(self, address: str) -> None:
        """Begin to look the name up, unless that was done just now. Never blocks."""
        host, _ = parse_address(address)
        if ip_version(host):
            return
        if host not in self._names:
            if len(self._names) >= MAX_NAMES:
                del self._names[next(iter(self._names))]
            self._names[host] = _Name(host)
        self._names[host].ask(boot_us())

    def wait(self, addresses: Iterable[str]) -> None:
        """Look these up, and wait a moment for the answers."""
        for address in addresses:
            self.ask(address)
        for name in self._names.values():
            name.wait()

    def resolve(self, addresses: Iterable[str]) -> Iterator[str]:
        """Yield these addresses with IP addresses. A name that has no answer after a moment is skipped."""
        for address in (addresses := list(addresses)):
            self.ask(address)
        for address in addresses:
            if (name := self._names.get(parse_address(address)[0])) and not name.wait():
                self.skipped.add(name.host)
            yield from self.numeric(address)

    def are_silent(self, addresses: Iterable[str]) -> bool:
        """Wait a moment, and return true if a lookup of these addresses would block."""
        list(self.resolve(addresses))
        return bool(self.skipped)

    def wait_for_skipped(self) -> bool:
        """Wait until the lookup of a skipped name has finished. Return false if none is left."""
        while self.skipped:
            if finished := {host for host in self.skipped if self._names[host].answered.is_set()}:
                self.skipped -= finished
                return True
            time.sleep(POLL_S)
        return False

    @property
    def awaited(self) -> bool:
        """True if a first answer is expected at any moment."""
        return any(name.awaited for name in self._names.values())

    def numeric(self, address: str) -> list[str]:
        """Return the address with each IP address that is known for its host."""
        host, port = parse_address(address)
        return [join_address(number, port) for number in self._numbers(host)]

    def alternatives(self, address: str, bound: str) -> list[str]:
        """Return where to listen instead, if ``address`` no longer leads to the port that is open at ``bound``.

        A port stays at its IP address when DHCP gives the host another one, so its owner has to ask regularly.
        Never blocks.
        """
        if ip_version(parse_address(address)[0]):
            return []
        self.ask(address)
        known = self.numeric(address)
        if bound in known and not is_lost(bound):
            return []
        return sorted(
            set(known) - {bound}, key=lambda each: (each.startswith("["), each)
        )  # IPv4 first, as at the start

    def warnings(self, link: Sequence[str]) -> list[tuple[str, str, str]]:
        """Return what is wrong with the names in the addresses of one link: (log event, address, why)."""
        hosts = {address: parse_address(address)[0] for address in link}
        names = {address: self._names[host] for address, host in hosts.items() if host in self._names}
        if any(name.awaited for name in names.values()):
            return []
        one_machine = all(map(self._stays_here, hosts.values()))
        found = []
        for address, name in names.items():
            if not name.numbers:
                why = f"host name {name.host!r} is unknown, or the name server does not answer"
                found.append(("host_unknown", address, why))
            elif self._stays_here(name.host) and name.host != "localhost" and not one_machine:
                found.append(("host_is_loopback", address, _loopback_warning(name)))
        return found

    def _numbers(self, host: str) -> tuple[str, ...]:
        if host in self._names:
            return self._names[host].numbers
        return (host,) if ip_version(host) else ()

    def _stays_here(self, host: str) -> bool:
        numbers = self._numbers(host)
        return bool(numbers) and all(map(is_loopback, numbers))


def _loopback_warning(name: _Name) -> str:
    return (
        f"host name {name.host!r} resolves to {name.numbers[0]}, which other hosts cannot reach: correct "
        f"{name.line or 'the name'}, or use the IP address"
    )


def _hosts_line(host: str) -> str:
    """Return for people which line of the hosts file gives ``host`` a loopback address; nothing if none does."""
    with contextlib.suppress(OSError):
        for count, line in enumerate(HOSTS.read_text(errors="replace").split("\n"), 1):
            words = line.partition("#")[0].split()
            if host.lower() in map(str.lower, words[1:]) and is_loopback(words[0]):
                return f"line {count} of {HOSTS} ({' '.join(words)})"
    return ""
