"""At which IP addresses a node listens, and to which one it sends for each peer and link.

Names and addresses may appear late, and may change. So whatever does not work is tried again, and a link that
works is left alone. A node does not send over a link on which it cannot listen: a node that is heard but hears
nothing would break the ring of the others again and again.

Each of these problems is logged when it begins, and the status has it in ``transport.warnings`` while it lasts.
``vsyncd --check-config`` reports the first two.

* ``host_unknown``: a name is unknown, or the name server does not answer.
* ``host_is_loopback``: a name resolves to a loopback address, while other nodes' addresses do not. Debian's line
  ``127.0.1.1 node1`` in ``/etc/hosts`` causes this. A correction takes effect without a restart.
* ``not_listening``: the host does not have the node's own address, or the port is in use.
* ``no_route``: the node cannot open a socket to this address.
"""

from __future__ import annotations

import errno
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from vsync.errors import TransportError
from vsync.helpers.logs import get_logger
from vsync.transport.address import doubt_about, is_lost
from vsync.transport.host_names import HostNames
from vsync.transport.link_monitor import NEVER
from vsync.types.node_list import parse_address

CHECK_US = 1_000_000  #: between two looks at what does not work
ANSWER_US = 20_000  #: the same while the answer for a new name is expected
TRY_US = 3_000_000  #: for each IP address of a name

_log = get_logger("vsync.transport")


class Sockets(Protocol):
    """What a transport does for its routes. ``at`` is an address with an IP address. No method blocks."""

    def binds_by_name(self, address: str) -> bool:
        """True if ``bind`` takes this address as it is."""

    def bind(self, link: int, at: str) -> None:
        """Listen there. Raises ``OSError``, whose ``strerror`` is a whole message."""

    def unbind(self, link: int, at: str) -> None:
        """Listen there no longer."""

    def connect(self, node: int, link: int, at: str) -> None:
        """Send there from now on. Raises ``OSError``."""

    def disconnect(self, node: int, link: int) -> None:
        """Close what ``connect`` has opened."""

    def reached(self, node: int, link: int) -> bool:
        """True if the peer answers where the link is connected to."""

    def accepted(self, node: int, link: int) -> bool:
        """True if a node has accepted the connection, even if it has no way back yet."""

    def unanswered(self, node: int, link: int) -> None:
        """The link is connected, and the peer is still not reached."""


@dataclass(slots=True)
class _Route:
    address: str  #: as the node list has it
    at: str = ""  #: where it is connected to, if it is
    since: int = 0  #: when it was connected, or last seen to work
    error: str = ""  #: why it cannot be connected


class Routes:
    """Opens and closes the sockets of a transport, as names and addresses come and go."""

    def __init__(self, sockets: Sockets) -> None:
        self.names = HostNames()
        self.deadline = NEVER  #: when ``check`` should be called
        self._sockets = sockets
        self._own: Sequence[str] = ()  # by link
        self._bound: set[tuple[int, str]] = set()
        self._routes: dict[tuple[int, int], _Route] = {}
        self._not_bound: dict[int, str] = {}  # by link: why
        self._warnings: list[tuple[str, str, str]] = []

    @property
    def warnings(self) -> list[str]:
        """What keeps links from working now."""
        return list(dict.fromkeys(why for _, _, why in self._warnings))

    def lost_addresses(self) -> list[str]:
        """Return where this node listens although its host no longer has that address. No socket notices that."""
        return [parse_address(at)[0] for _, at in sorted(self._bound) if is_lost(at)]

    def start(self, own: Sequence[str], peers: Mapping[tuple[int, int], str], now: int) -> None:
        """As ``update``, but wait a moment for names. Raises ``TransportError`` if a port is taken or forbidden."""
        self._own = own
        self.names.wait([*(each for each in own if not self._sockets.binds_by_name(each)), *peers.values()])
        self._listen(fatal=(errno.EADDRINUSE, errno.EACCES))
        self.update(own, peers, now)

    def update(self, own: Sequence[str], peers: Mapping[tuple[int, int], str], now: int) -> None:
        """Go by these addresses: the own ones by link, those of the peers by node and link."""
        self._own = own
        for key, route in list(self._routes.items()):
            if peers.get(key) != route.address:
                self._disconnect(key)
                del self._routes[key]
        for key, address in peers.items():
            if key not in self._routes and (doubt := doubt_about(address)):
                _log.warning("address_doubtful", node=key[0], link=key[1], address=address, why=doubt)
            self._routes.setdefault(key, _Route(address))
        self.check(now)

    def answered(self, node: int, link: int, now: int) -> None:
        """A ping was answered. The link keeps its IP address, even if it needs more answers to be up."""
        self._routes[node, link].since = now

    def broke(self, node: int, link: int, now: int) -> None:
        """A link has worked until now."""
        self._routes[node, link].since = now
        self.deadline = min(self.deadline, now + CHECK_US)

    def heard(self, node: int, link: int, at: str, now: int) -> None:
        """The peer has sent from there. Answer there, or the two might try their addresses past each other."""
        route = self._routes.get((node, link))
        if route is None or route.at == at or self._works((node, link)):
            return
        if at in self.names.numeric(route.address):
            self._connect((node, link), [at], now)

    def check(self, now: int) -> None:
        """Try again whatever does not work."""
        awaited = self.names.awaited  # read first: the answer may come at any time
        self._listen()
        broken = [key for key in self._routes if not self._works(key)]
        for key in broken:
            self._mend(key, now)
        self._warn()
        deaf = not all(map(self._listens, range(len(self._own))))
        if awaited or self.names.awaited:
            self.deadline = now + ANSWER_US
        else:
            self.deadline = now + CHECK_US if broken or deaf or self._warnings else NEVER

    # ------------------------------------------------------------ listening

    def _listens(self, link: int) -> bool:
        return any(link == each for each, _ in self._bound)

    def _own_numeric(self, address: str) -> list[str]:
        if self._sockets.binds_by_name(address):
            return [address]
        self.names.ask(address)
        return self.names.numeric(address)

    def _listen(self, fatal: tuple[int, ...] = ()) -> None:
        wanted = {(link, at) for link, address in enumerate(self._own) for at in self._own_numeric(address)}
        for link, at in self._bound - wanted:
            if not any(self._works(key) for key in self._routes if key[1] == link):
                self._unbind(link, at)
        self._not_bound.clear()
        for link, at in sorted(wanted - self._bound):
            try:
                self._sockets.bind(link, at)
            except OSError as e:
                if e.errno in fatal:
                    raise TransportError(e.strerror) from e
                self._not_bound[link] = str(e.strerror)
            else:
                self._bound.add((link, at))

    def _unbind(self, link: int, at: str) -> None:
        for key in self._routes:
            if key[1] == link:
                self._disconnect(key)  # it may send from that address
        self._sockets.unbind(link, at)
        self._bound.remove((link, at))

    # ------------------------------------------------------------ sending

    def _works(self, key: tuple[int, int]) -> bool:
        return bool(self._routes[key].at) and self._sockets.reached(*key)

    def _mend(self, key: tuple[int, int], now: int) -> None:
        route = self._routes[key]
        self.names.ask(route.address)
        known = self.names.numeric(route.address)
        if route.at in known and self._sockets.accepted(*key):
            return
        if route.at and (known == [route.at] or now - route.since < TRY_US):
            if now - route.since >= CHECK_US:
                self._sockets.unanswered(*key)
        elif self._listens(key[1]):
            after = known.index(route.at) + 1 if route.at in known else 0
            self._connect(key, known[after:] + known[:after], now)

    def _connect(self, key: tuple[int, int], choices: Sequence[str], now: int) -> None:
        """Connect to the first of ``choices`` to which there is a way."""
        self._disconnect(key)
        route = self._routes[key]
        for at in choices:
            try:
                self._sockets.connect(*key, at)
            except OSError as e:
                route.error = f"cannot reach node {key[0]} at {route.address}: {e.strerror}"
            else:
                route.at, route.since, route.error = at, now, ""
                return

    def _disconnect(self, key: tuple[int, int]) -> None:
        route = self._routes[key]
        if route.at:
            self._sockets.disconnect(*key)
        route.at = route.error = ""

    # ------------------------------------------------------------ for people

    def _warn(self) -> None:
        """Collect what is wrong now, and log what is new."""
        before, self._warnings = self._warnings, []
        for link, own in enumerate(self._own):
            routes = {node: route for (node, each), route in self._routes.items() if each == link}
            nodes = {route.address: {"node": node} for node, route in routes.items()}
            found = self.names.warnings([own, *nodes])
            found += [("no_route", route.address, route.error) for route in routes.values() if route.error]
            if link in self._not_bound and not self._listens(link):
                found.append(("not_listening", own, self._not_bound[link]))
            for event, address, why in found:
                if (event, address, why) not in before:
                    _log.warning(event, **nodes.get(address, {}), link=link, address=address, why=why)
            self._warnings += found


class NoRoutes:
    """In place of ``Routes``, for a transport whose addresses another program looks after."""

    deadline = NEVER
    warnings: Sequence[str] = ()

    def lost_addresses(self) -> list[str]:
        """It listens nowhere."""
        return []

    def _nothing(self, *_: object) -> None:
        """There is no socket to open or close."""

    update = check = answered = broke = _nothing
