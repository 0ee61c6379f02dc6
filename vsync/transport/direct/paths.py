"""Send and receive on the direct paths of one node.

A path has one direction, and follows the link that TCP uses. It opens in two round trips::

    sender                      receiver
       ── knock (UDP) ──────────▶
       ◀───────── offer (TCP) ──      a session and its key
       ── probe (UDP) ──────────▶     as large as the largest datagram
       ◀──────────────── answer ──    over TCP, unless the receiver's own path is open

Any datagram of an unknown session counts as a knock, so the path recovers by itself after a restart or a change of
the cluster key.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Container, Mapping, Sequence
from typing import Any, Protocol

from vsync.errors import FrameError
from vsync.helpers.clock import boot_us
from vsync.helpers.logs import get_logger
from vsync.transport.address import Target
from vsync.transport.bundles import BUNDLE_MAGIC, decode_bundle, encode_bundle
from vsync.transport.direct import messages
from vsync.transport.direct.ports import LEAST_MTU, Ports
from vsync.transport.direct.proof import PathProof
from vsync.transport.direct.race import ping_number
from vsync.transport.direct.sessions import SENDER_AT, SESSION_AT, Sessions
from vsync.transport.redundant import BATCH, LINK_MAGIC
from vsync.transport.remote_peer import RemotePeer
from vsync.transport.udp_encryption import OVERHEAD, AuthenticationFailed, Encryptor
from vsync.wire.frames import TOKEN

_IP_HEADERS = 48
_CHANNEL = b"\0"
_YIELD_US = 2_000  # after a large frame, in addition to 1 µs for each of its bytes
_MAX_YIELD_US = 250_000

_log = get_logger("vsync.transport")


class Tcp(Protocol):
    """What the direct paths need from their transport."""

    counters: dict[str, int]

    def send_control(self, node: int, frame: bytes) -> None:
        """Send a frame over TCP that is not one of the ring."""

    def ask(self, node: int, link: int, number: int) -> None:
        """Send an extra ping, whose reply is passed to ``take_pong``."""

    def wake(self, remote: RemotePeer) -> None:
        """Ping the links of this peer as often as those of a busy one."""


class _Path:
    """The direct path to one peer. While ``proof`` is open, ``encryptor`` and ``socket`` are set."""

    __slots__ = ("address", "encryptor", "has_knocked", "last_token", "proof", "remote", "session", "socket", "use")

    encryptor: Encryptor
    socket: socket.socket
    address: tuple[Any, ...]

    def __init__(self, remote: RemotePeer) -> None:
        self.remote = remote
        self.proof = PathProof()
        self.session: int | None = None  #: of the peer's last offer
        self.use: tuple[
            int, ...
        ] = ()  #: the links that were in use at the last probe; it proves nothing for others
        self.last_token = b""
        self.has_knocked = False  #: the peer waits for an offer, which needs a TCP connection to it


class DirectPaths:
    """The direct paths of node ``me``. ``ports_changed`` is called when ``ports.readers`` has changed."""

    def __init__(
        self,
        tcp: Tcp,
        me: int,
        tag: int,
        is_encrypted: bool,
        mtu: int,
        ports_changed: Callable[[], None],
        clock: Callable[[], int] = boot_us,
    ) -> None:
        self.ports = Ports(ports_changed)
        self.room = min(mtu or LEAST_MTU, LEAST_MTU) - _IP_HEADERS - OVERHEAD  #: the largest frame or bundle
        self._tcp, self._counters = tcp, tcp.counters
        self._me, self._tag, self._clock = me, tag, clock
        self._sessions = Sessions(me, is_encrypted)
        self._paths: dict[int, _Path] = {}
        self._targets: dict[tuple[int, int], Target] = {}  # by node and link, while TCP is connected there
        self._yields_until = 0

    # ------------------------------------------------------------ frames

    def send(self, to: Sequence[int], frames: Sequence[bytes]) -> list[int]:
        """Send frames of a working ring in one datagram, a token last. Return the nodes that need them over TCP."""
        last = frames[-1]
        data = last if len(frames) == 1 else encode_bundle(frames)
        now = self._clock()
        if len(data) > self.room or now < self._yields_until:
            return list(to)
        is_token = last[3] == TOKEN
        missed = []
        for node in to:
            path = self._paths.get(node)
            if path is None:
                missed.append(node)
                continue
            proof, remote = path.proof, path.remote
            # The ring repeats a token that seems to be lost. TCP delivers the copy even if UDP was just blocked.
            is_repeated = is_token and last == path.last_token
            if is_repeated:
                proof.doubt()
            elif is_token:
                path.last_token = last
            if is_repeated or now >= proof.open_until or remote.links.use != path.use:
                missed.append(node)
            elif self._put(path, path.encryptor.seal(data, _CHANNEL)):
                if not remote.woken:
                    self._tcp.wake(remote)
                if remote.recent is not None:
                    remote.remember(data, now)
            else:
                missed.append(node)
            if now >= (proof.token_probe_at if is_token else proof.probe_at):
                self._probe(path, now)
        if sent := len(to) - len(missed):
            counters, count = self._counters, len(frames)
            counters["frames_sent"] += sent * count
            counters["frames_direct"] += sent * count
            counters["bytes_sent"] += sent * len(data)
            if count > 1:
                counters["bundles_sent"] += sent
        return missed

    def yield_to_tcp(self, size: int) -> None:
        """This node has sent or received a frame that is too large for a datagram. Use only TCP for a moment.

        A token that overtook large packets would make their receivers request them again.
        """
        now = self._clock()
        self._yields_until = min(max(self._yields_until, now + _YIELD_US) + size, now + _MAX_YIELD_US)

    def receive(self, ready: Container[object], frames: list[bytes], until_empty: bool) -> None:
        """Append the ring's frames from the sockets in ``ready``."""
        for descriptor, reader in self.ports.readers.items():
            if descriptor not in ready or len(frames) >= BATCH:
                continue
            for datagram in reader.read(BATCH - len(frames), until_empty):
                decryptor = self._sessions.decryptors.get(datagram[SESSION_AT])
                if decryptor is None:
                    self._offer(int.from_bytes(datagram[SENDER_AT]))
                    continue
                try:
                    if (opened := decryptor.open(datagram)) is None:
                        self._counters["frames_duplicate"] += 1
                        continue
                    node, frame = opened
                    if (magic := frame[:2]) == BUNDLE_MAGIC:
                        frames += decode_bundle(frame)
                    elif magic != LINK_MAGIC:
                        frames.append(frame)
                    elif frame.startswith(messages.PROBE_MAGIC):
                        self._answer(node, messages.decode_probe(frame), *decryptor.take_sample(node))
                    else:
                        self.take_message(frame)
                except AuthenticationFailed:
                    self._counters["auth_failures"] += 1
                except FrameError:
                    self._counters["link_frames_bad"] += 1

    def take_message(self, frame: bytes) -> None:
        """Take an offer or an answer. One that makes no sense is counted and dropped."""
        try:
            message = messages.decode_message(self._tag, frame)
            path, now = self._paths[message.sender], self._clock()
        except (FrameError, KeyError):
            self._counters["link_frames_bad"] += 1
            return
        if isinstance(message, messages.Answer):
            was_slow = path.proof.races.is_slow
            if path.proof.answered(message.probed_at, message.datagrams, message.lost, now):
                _log.info("direct_path_lossy", node=message.sender)
            elif path.proof.races.is_slow and not was_slow:
                _log.info("direct_path_slow", node=message.sender, rtt_us=now - message.probed_at)
        elif message.session != path.session:
            path.session, path.encryptor = message.session, self._sessions.accept(message)
            self._prove_again(path, now)

    def take_pong(self, node: int, number: int) -> None:
        """Take a peer's reply to any ping over TCP."""
        self._paths[node].proof.ponged(number, self._clock())

    def fire(self, now: int) -> None:
        """Probe the paths that are closed or unused. It needs no deadline, because the link pings have one."""
        self.ports.retry(now)
        for path in self._paths.values():
            if path.proof.is_probe_due(now) or path.remote.links.use != path.use:
                self._probe(path, now)

    def works(self, node: int, link: int, now: int) -> bool:
        """True if small frames for this peer take the direct path of this link."""
        path = self._paths[node]
        return path.proof.works(now) and path.use == path.remote.links.use == (link,)

    # ------------------------------------------------------------ changes in the transport

    def update_peers(self, peers: Mapping[int, RemotePeer]) -> None:
        """Keep paths to these peers, and refuse the datagrams of all others."""
        for node in self._paths.keys() - peers.keys():
            del self._paths[node]
            self._sessions.close(node)
        for node, remote in peers.items():
            self._paths.setdefault(node, _Path(remote)).remote = remote

    def connected(self, node: int, link: int, target: Target) -> None:
        """TCP has connected to the peer at this address."""
        self._targets[node, link] = target
        path = self._paths[node]
        if path.has_knocked:
            self._offer(node)
        if path.remote.links.use == (link,):
            self._prove_again(path, self._clock())

    def disconnected(self, node: int, link: int) -> None:
        """TCP has lost this connection. A direct path is never used without it."""
        if self._targets.pop((node, link), None) is None:
            return
        self._sessions.outdate(node)
        if (path := self._paths.get(node)) is not None and path.use == (link,):
            path.proof.reset()

    def unbind(self, link: int, at: str) -> None:
        """Close the socket at this address, and the paths that may send from it."""
        self.ports.unbind(link, at)
        for path in self._paths.values():
            if path.use == (link,):
                path.proof.reset()

    def close_sessions(self) -> None:
        """Forget all session keys, because a holder of the previous cluster key may know them."""
        for node, path in self._paths.items():
            self._sessions.close(node)
            path.session = None
            path.proof.reset()

    # ------------------------------------------------------------ details

    def _put(self, path: _Path, datagram: bytes) -> bool:
        try:
            path.socket.sendto(datagram, path.address)
        except OSError:  # no route, a local firewall, or a full buffer
            path.proof.open_until = 0
            return False
        return True

    def _prove_again(self, path: _Path, now: int) -> None:
        path.proof.reset()
        if path.proof.is_probe_due(now):
            self._probe(path, now)

    def _probe(self, path: _Path, now: int) -> None:
        """Send a probe, or a knock if there is no session yet."""
        links = path.remote.links
        if links.use != path.use:
            path.use = links.use
            self._prove_again(path, now)
            return
        link = links.use[0]
        path.proof.probed(now, links.links[link].patience)
        target = self._targets.get((path.remote.node, link))
        route = self.ports.route(link, target) if target is not None and len(links.use) == 1 else None
        if route is None:
            return
        path.socket, path.address = route
        if path.session is None:
            self._put(path, messages.encode_knock(self._tag, self._me))
        else:
            self._put(path, path.encryptor.seal(messages.encode_probe(now, self.room), _CHANNEL))
            if path.proof.races.wants_ping:  # after the probe, so that a stall between the two favours the probe
                self._tcp.ask(path.remote.node, link, ping_number(now))

    def _offer(self, node: int) -> None:
        """Send a session to the configured address of a peer, never to the source of the datagram."""
        if (path := self._paths.get(node)) is None:
            return
        is_connected = any((node, link) in self._targets for link in path.remote.links.use)
        path.has_knocked = not is_connected
        if is_connected and (offer := self._sessions.offer(node, self._clock())) is not None:
            self._tcp.send_control(node, messages.encode_offer(self._tag, offer))

    def _answer(self, node: int, probed_at: int, datagrams: int, lost: int) -> None:
        path = self._paths[node]
        frame = messages.encode_answer(self._tag, messages.Answer(self._me, probed_at, datagrams, lost))
        is_open = self._clock() < path.proof.open_until and path.remote.links.use == path.use
        if not (is_open and self._put(path, path.encryptor.seal(frame, _CHANNEL))):
            self._tcp.send_control(node, frame)
