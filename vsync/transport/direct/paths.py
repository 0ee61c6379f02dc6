"""Send and receive on the direct paths of one node.

A path has one direction, and follows the link that TCP uses. It opens in two round trips::

    sender                      receiver
       ── knock (UDP) ──────────▶
       ◀───────── offer (TCP) ──      a session and its key
       ── probe (UDP) ──────────▶     as large as the largest datagram
       ◀──────────────── answer ──    over TCP, unless the receiver's own path is open

Any datagram of an unknown session counts as a knock, so the path recovers by itself after a restart or a change of
the cluster key.

The log has ``direct_path_lossy`` or ``direct_path_slow`` when a path is suspended. The counter ``frames_direct``
has the frames that this node has sent on direct paths. The ring recovers those that were lost before a path closed.
"""

from __future__ import annotations

import contextlib
import secrets
import socket
import struct
from collections.abc import Callable, Container, Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Protocol

from vsync.errors import FrameError
from vsync.helpers.clock import boot_us
from vsync.helpers.logs import get_logger
from vsync.transport.address import Target, include_ipv4
from vsync.transport.bundles import BUNDLE_MAGIC, decode_bundle, encode_bundle
from vsync.transport.cluster_key import KEY_BYTES, ClusterKey
from vsync.transport.direct import messages
from vsync.transport.direct.messages import Offer
from vsync.transport.direct.proof import PathProof, ping_number
from vsync.transport.redundant import BATCH, LINK_MAGIC
from vsync.transport.remote_peer import RemotePeer
from vsync.transport.udp_encryption import (
    OVERHEAD,
    PROCESS_AT,
    AuthenticationFailed,
    Decryptor,
    Encryptor,
    new_salt,
)
from vsync.transport.udp_sockets import DatagramReader, open_socket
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


# -- ports -----------------------------------------------------------------------------------------------------
# The UDP sockets of the direct path: one for each address at which the node listens for TCP.

LEAST_MTU = 1280  #: of IPv6; nearly every IPv4 path carries it, too. No datagram of a direct path is larger
RETRY_US = 2_000_000  #: between two attempts to bind a port
_MAPPED = "::ffff:"  # prefix of an IPv4 address in an IPv6 socket


class Ports:
    """Opens and closes the sockets. A port that cannot be bound is retried, and is never an error.

    ``changed`` is called after ``readers`` has changed, and before a socket that was removed from it is closed.
    """

    def __init__(self, changed: Callable[[], None]) -> None:
        self.readers: dict[int, DatagramReader[bytes]] = {}  #: by descriptor
        self._changed = changed
        self._bound: dict[tuple[int, str], socket.socket] = {}  # by link and address
        self._unbound: dict[tuple[int, str], Target] = {}
        self._retry_at = 0

    def bind(self, link: int, at: str, listener: int) -> None:
        """Bind the address of this TCP listener, for which libzmq has resolved any wildcard or interface name."""
        self._unbound[link, at] = _address_of(listener)
        if error := self._try_to_bind((link, at)):
            _log.warning("direct_path_unavailable", link=link, address=at, why=error)

    def unbind(self, link: int, at: str) -> None:
        """Close the socket at this address, if there is one."""
        self._unbound.pop((link, at), None)
        if (sock := self._bound.pop((link, at), None)) is not None:
            del self.readers[sock.fileno()]
            self._changed()
            sock.close()

    def retry(self, now: int) -> None:
        """Try again to bind the ports that were unavailable, if it is time to."""
        if self._unbound and now >= self._retry_at:
            self._retry_at = now + RETRY_US
            for key in list(self._unbound):
                self._try_to_bind(key)

    def route(self, link: int, target: Target) -> tuple[socket.socket, tuple[Any, ...]] | None:
        """Return a socket of this link that can send to ``target``, and the address in the form that it needs."""
        family, address = target
        for (its_link, _), sock in self._bound.items():
            if its_link != link:
                continue
            if sock.family == family:
                return sock, address
            if family == socket.AF_INET and sock.getsockname()[0] == "::":
                return sock, (_MAPPED + address[0], address[1])
        return None

    def close(self) -> None:
        """Close all sockets. Idempotent."""
        for sock in self._bound.values():
            sock.close()

    def _try_to_bind(self, key: tuple[int, str]) -> str:
        """Return the error, or an empty string."""
        family, address = self._unbound[key]
        try:
            with contextlib.ExitStack() as opened:
                sock = opened.enter_context(open_socket(family, channel=0))
                include_ipv4(sock)
                sock.bind(address)
                opened.pop_all()
        except OSError as e:
            return f"cannot bind the UDP port ({e.strerror}); all frames use TCP"
        del self._unbound[key]
        self._bound[key] = sock
        self.readers[sock.fileno()] = DatagramReader(sock.recv, LEAST_MTU)
        self._changed()
        return ""


def _address_of(listener: int) -> Target:
    borrowed = socket.socket(fileno=listener)
    try:
        family, address = borrowed.family, borrowed.getsockname()
    finally:
        borrowed.detach()
    if address[0].startswith(_MAPPED):
        return socket.AF_INET, (address[0].removeprefix(_MAPPED), address[1])
    return family, address


# -- sessions --------------------------------------------------------------------------------------------------
# The sessions in which this node receives datagrams: one for each peer that has asked for one.
#
# The receiver chooses a random key and sends it over TCP, where CURVE protects it. This keeps two properties of the
# ``zmq`` transport that keys derived from the cluster key would lose: recorded traffic stays secret if the cluster
# key is stolen later, and nothing that was recorded before the receiver started can be replayed.
#
# The datagrams are those of ``udp_encryption``. The number of the session takes the place of the incarnation.

OFFER_US = 50_000  #: at least, between two offers to a peer, because anyone can send a knock
_SESSION = struct.Struct("!IQ")  # sender, number of the session
SENDER_AT = slice(PROCESS_AT.start, PROCESS_AT.start + 4)
SESSION_AT = slice(PROCESS_AT.start, PROCESS_AT.start + _SESSION.size)


@dataclass(slots=True)
class _Session:
    offer: Offer
    offer_again_at: int = 0
    is_outdated: bool = False  #: the peer may have restarted


class Sessions:
    """The sessions of node ``me``. Without a cluster key, datagrams are not encrypted."""

    def __init__(self, me: int, is_encrypted: bool) -> None:
        self.decryptors: dict[bytes, Decryptor] = {}  #: by the bytes at ``SESSION_AT`` of a datagram
        self._me, self._is_encrypted = me, is_encrypted
        self._by_node: dict[int, _Session] = {}

    def offer(self, node: int, now: int) -> Offer | None:
        """Return the offer for a peer that has no valid session, or ``None`` if it has just been sent one.

        The same session is offered again, so a forged knock cannot end the session that the peer is using.
        """
        session = self._by_node.get(node)
        if session is None or session.is_outdated:
            self.close(node)
            offer = Offer(self._me, secrets.randbits(64), secrets.token_bytes(KEY_BYTES))
            session = self._by_node[node] = _Session(offer)
            decryptor = Decryptor(self._key(offer), self._me, frozenset({node}))
            self.decryptors[_SESSION.pack(node, offer.session)] = decryptor
        if now < session.offer_again_at:
            return None
        session.offer_again_at = now + OFFER_US
        return session.offer

    def accept(self, offer: Offer) -> Encryptor:
        """Return the encryptor for a peer's offer. Its salt is new, so no nonce repeats if an offer does."""
        return Encryptor(self._key(offer), self._me, offer.session, new_salt(), offer.sender)

    def outdate(self, node: int) -> None:
        """Give the peer a new session when it asks next. Datagrams that are in flight are still accepted."""
        if node in self._by_node:
            self._by_node[node].is_outdated = True

    def close(self, node: int) -> None:
        """Refuse the datagrams of this peer's session from now on."""
        if (session := self._by_node.pop(node, None)) is not None:
            del self.decryptors[_SESSION.pack(node, session.offer.session)]

    def _key(self, offer: Offer) -> ClusterKey | None:
        return ClusterKey(offer.secret) if self._is_encrypted else None
