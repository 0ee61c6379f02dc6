"""Datagrams: a hop costs a fraction of what TCP through libzmq costs.

For each peer and link there are two connected sockets, so that the kernel reports when no process listens there any
more. Data has the configured port, tokens have the next one. A receiver empties the data sockets before it reads a
token: the node that gets a token before the data it counts would request all of that data again. Two more sockets
for each link receive what comes from other addresses, as a member's packets may take another way; they are accepted
if they are authentic.

This module neither acknowledges nor repeats anything; the ring repairs what is lost. Packets are as large as the
path carries in one piece (IP_MTU of the connected socket). The kernel cuts the few frames that are larger.
"""

from __future__ import annotations

import contextlib
import errno
import ipaddress
import select
import socket
import struct
from collections.abc import Sequence
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from typing import Any

from vsync.clock import boot_us
from vsync.errors import ConfigError, TransportError
from vsync.forked import close_in_child
from vsync.logs import get_logger
from vsync.node_list import parse_address
from vsync.transport.address import Target, not_bound, resolve, resolve_aside
from vsync.transport.config import TransportConfig
from vsync.transport.link_monitor import LinkTiming
from vsync.transport.redundant import BATCH, LINK_MAGIC, RedundantLinks
from vsync.transport.udp_encryption import (
    CHANNEL_AT,
    OVERHEAD,
    AuthenticationFailed,
    Decryptor,
    Encryptor,
    new_salt,
)
from vsync.types import ClusterConfig, Peer
from vsync.wire.frames import MAX_U64, FrameType

__all__ = ["ENCAPSULATION", "UdpTransport"]

ENCAPSULATION = 128  #: the most that the ring adds to a packet's payload
MAX_DATAGRAM = 65_507
BUFFER = 8 << 20  #: of a data socket, if the system grants it
ENOUGH = 1 << 20  #: a smaller one is logged as a warning
DEFAULT_MTU = 1500
TOUCH_US = 95_000  #: a peer in use is sent something this often: if it is dead, its port refuses
MIN_PAYLOAD = 400
_HEADERS = {socket.AF_INET: 28, socket.AF_INET6: 48}
_MTU_OPTION = {socket.AF_INET: (socket.IPPROTO_IP, 14), socket.AF_INET6: (socket.IPPROTO_IPV6, 24)}
_SO_RCVBUFFORCE, _SO_SNDBUFFORCE = 33, 32
_DATA, _TOKEN = b"\0", b"\1"
_CHANNELS = (0, 1)
_KIND_AT = 3  # in frames of the ring
_TOKENS = (bytes([FrameType.TOKEN]), bytes([FrameType.COMMIT]))
_LOCAL = (errno.EAGAIN, errno.ENOBUFS, errno.EMSGSIZE)  # says nothing about the way to the peer
_AGAIN_US = 1_000_000  # between two attempts to reach a peer
_EVIDENCE = "port unreachable, twice"
_OUTDATED = struct.Struct("!2sQ")  # magic, incarnation; a release that does not know it drops it for its size
_TELL_US = 20_000  # between two of these
_RAISES = 3  # of the own incarnation, or two processes with one id could outbid each other for ever

_log = get_logger("vsync.transport")


@dataclass(slots=True)
class _Path:
    """One link to one peer: whether a process listens at its end."""

    heard: bool = False  #: an authentic datagram has come since the peer was last reported as dead
    refused: int = 0  #: times in a row, with no datagram in between


@dataclass(slots=True)
class _Endpoint:
    """One socket, for data or for tokens: to one peer, or for what comes from any address."""

    channel: int
    link: int
    address: str  #: the peer's, or the own one
    node: int = 0  #: 0: any
    path: _Path = field(default_factory=_Path)
    socket: socket.socket | None = None  #: ``None``: the peer cannot be reached yet
    target: Target | None = None
    tried: int = 0  #: when a way was last looked for


_BY_CHANNEL = attrgetter("channel")


class UdpTransport(RedundantLinks):
    """The links of node ``config.node`` in this ``incarnation``. One thread uses it at a time.

    Raises ``TransportError`` if an own address cannot be bound or a peer's host name is unknown.
    """

    def __init__(self, config: ClusterConfig, options: TransportConfig, incarnation: int) -> None:
        redundant = any(len(peer.addresses) > 1 for peer in config.peers)
        timing = LinkTiming(touch=TOUCH_US) if redundant else LinkTiming(busy=1_000_000, touch=TOUCH_US)
        super().__init__(config, ("frames_repeated", "auth_failures", "frames_duplicate"), timing)
        self._options = options
        self._life = config.node, incarnation, new_salt()
        self._raises_left = _RAISES
        self._told_at = 0
        #: Kept as long as ``_life``: a new one for the same node would use nonces again.
        self._encryptors: dict[int, Encryptor] = {}
        self._decryptor = Decryptor(options.key, config.node, frozenset(self._peers))
        self._buffer = bytearray(1 << 16)
        self._view = memoryview(self._buffer)
        self._endpoints: dict[int, _Endpoint] = {}  # by descriptor
        self._out: dict[tuple[int, int], tuple[_Endpoint, _Endpoint]] = {}  # (node, link): data, token
        self._poll = select.epoll()
        self._room = MAX_DATAGRAM
        self._own: list[Target] = []  # where this node listens, by link
        try:
            for link, address in enumerate(options.listen or self.me.addresses):
                for channel in _CHANNELS:
                    self._listen(_Endpoint(channel, link, address))
            for node, remote in self._peers.items():
                for link in range(len(remote.links.links)):
                    address = remote.peer.addresses[link]
                    target = resolve(address, socket.SOCK_DGRAM)
                    if target is None:
                        raise TransportError(f"node {node} at {address}: its host name is unknown; correct it")
                    self._connect(self._endpoint_pair(node, link, address), target)
        except BaseException:
            self.close()
            raise
        self.pollables = (self._poll.fileno(),)
        close_in_child(self.close)

    @property
    def packet_bytes(self) -> int:
        """What one packet carries to every peer, over every link, as measured when this node started."""
        return max(MIN_PAYLOAD, self._room - OVERHEAD - ENCAPSULATION)

    def update_peers(self, peers: Sequence[Peer]) -> None:
        super().update_peers(peers)
        self._decryptor.admit(frozenset(self._peers))

    def send_once(self, node: int, address: str, frame: bytes) -> None:
        """Send it from the own port."""
        listeners = (each.socket for each in self._endpoints.values() if not each.node and not each.channel)
        listener = next(listeners, None)
        try:
            host, _ = parse_address(address)
            ipaddress.ip_address(host)
            target = resolve(address, socket.SOCK_DGRAM)
        except (ConfigError, ValueError):
            return  # to look up a host name would block
        if listener is not None and target is not None:
            with contextlib.suppress(OSError):
                listener.sendto(self._wrap(node, frame), target[1])

    def receive(self) -> list[bytes]:
        """Return up to 32 frames, the oldest first for each peer and link, tokens after all data."""
        frames: list[bytes] = []
        endpoints = [self._endpoints[fd] for fd, _ in self._poll.poll(0)]
        if len(endpoints) > 1:
            endpoints.sort(key=_BY_CHANNEL)
        for endpoint in endpoints:
            if len(frames) >= BATCH:
                break
            self._drain(endpoint, frames)
        self.counters["frames_received"] += len(frames)
        self.counters["bytes_received"] += sum(map(len, frames))
        return frames

    def status(self) -> dict[str, Any]:
        """Return name, key, size of packets and links."""
        key = self._options.key.fingerprint if self._options.key is not None else None
        return {"name": "udp", "key": key, "packet_bytes": self.packet_bytes, "links": self.link_rows()}

    def close(self) -> None:
        """Close every socket. Idempotent."""
        for endpoint in self._endpoints.values():
            if endpoint.socket is not None:
                endpoint.socket.close()
        self._poll.close()

    # ------------------------------------------------------------ sending

    def _wrap(self, node: int, frame: bytes) -> bytes:
        channel = _TOKEN if frame[_KIND_AT : _KIND_AT + 1] in _TOKENS and frame[:2] != LINK_MAGIC else _DATA
        if node not in self._encryptors:
            self._encryptors[node] = Encryptor(self._options.key, *self._life, node)
        return self._encryptors[node].seal(frame, channel)

    def _put(self, node: int, link: int, wire: bytes) -> bool:
        endpoint = self._out[node, link][wire[CHANNEL_AT]]
        if endpoint.socket is None and not self._reach(endpoint):
            return False
        assert endpoint.socket is not None
        for _ in range(2):
            try:
                endpoint.socket.send(wire)
                return True
            except ConnectionRefusedError:  # that was an earlier one; this one was not sent
                self._was_refused(endpoint)
            except OSError as e:
                if e.errno not in _LOCAL:
                    self._link_broke(node, link, boot_us())
                return False
        return False

    def _was_refused(self, endpoint: _Endpoint) -> None:
        """The peer's kernel reports that no process listens there. The report may be forged.

        So it counts only if it comes again for another frame, with no authentic datagram from the peer in between.
        The process is dead only if no link works.
        """
        path = endpoint.path
        if not path.heard:
            return
        path.refused += 1
        links = self._peers[endpoint.node].links
        if path.refused == 1:
            for link in links.links:
                self._ask(endpoint.node, link.index)
            return
        if path.refused == 2:
            self._link_broke(endpoint.node, endpoint.link, boot_us())
        if not links.alive and path.heard:
            for link in links.links:
                self._out[endpoint.node, link.index][0].path.heard = False  # reported once
            self._gone.append((endpoint.node, f"{_EVIDENCE} ({endpoint.address})"))

    # ------------------------------------------------------------ receiving

    def _drain(self, endpoint: _Endpoint, frames: list[bytes]) -> None:
        assert endpoint.socket is not None
        receive, buffer, view, decryptor = endpoint.socket.recvfrom_into, self._buffer, self._view, self._decryptor
        while len(frames) < BATCH:
            try:
                size, source = receive(buffer)
            except BlockingIOError:
                return
            except ConnectionRefusedError:
                self._was_refused(endpoint)
                continue
            except OSError:  # unreachable, and the like: the pings will tell
                continue
            try:
                opened = decryptor.open(view[:size])
            except AuthenticationFailed as e:
                self._refuse("datagram_refused", f"{source[0]}:{source[1]}", str(e))
                continue
            if opened is None:
                self.counters["frames_duplicate"] += 1
                self._tell_outdated()
                continue
            node, frame = opened
            if (node, endpoint.link) in self._out:
                path = self._out[node, endpoint.link][0].path
                path.heard = True
                path.refused = 0
            if frame[:2] != LINK_MAGIC:
                frames.append(frame)
            elif len(frame) == _OUTDATED.size:
                self._raise_incarnation(_OUTDATED.unpack(frame)[1])
            else:
                self._link_frame(frame)

    def _tell_outdated(self) -> None:
        """Tell the nodes whose datagrams are dropped for their incarnation which one is remembered here."""
        outdated = self._decryptor.outdated
        if outdated and boot_us() - self._told_at >= _TELL_US:
            self._told_at = boot_us()
            for node, incarnation in outdated.items():
                self.send((node,), _OUTDATED.pack(LINK_MAGIC, incarnation))
            outdated.clear()

    def _raise_incarnation(self, remembered: int) -> None:
        """Send datagrams that the peer accepts. The ring then settles its own incarnation."""
        node, incarnation, _ = self._life
        if incarnation < remembered < MAX_U64 and self._raises_left:
            self._raises_left -= 1
            self._life = node, remembered + 1, new_salt()
            self._encryptors.clear()  # the new ones have other keys, so their counters may begin again

    # ------------------------------------------------------------ sockets

    def _listen(self, endpoint: _Endpoint) -> None:
        """Bind the node's own port: for datagrams from other addresses, and so that no other program can have it.
        """
        host, port = parse_address(endpoint.address)
        target = resolve(endpoint.address, socket.SOCK_DGRAM)
        if target is None:
            raise TransportError(f"the node's own address {endpoint.address}: host name {host!r} is unknown")
        if endpoint.channel == 0:
            self._own.append(target)
        own = _socket(target[0], endpoint.channel)
        try:
            own.bind(_channel(target, endpoint.channel))
        except OSError as e:
            own.close()
            raise not_bound(f"{endpoint.address} (port {port + endpoint.channel})", e, "ss -lunp") from e
        # From now on the port can be shared, but only with sockets that ask for it, such as those to the peers.
        own.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        granted = own.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF)
        if endpoint.channel == endpoint.link == 0 and granted < 2 * ENOUGH:  # the kernel reports twice the size
            _log.warning("udp_buffer_small", bytes=granted // 2, remedy=f"sysctl net.core.rmem_max={BUFFER}")
        self._adopt(endpoint, own)

    def _open_links(self, node: int) -> None:
        for link in range(len(self._peers[node].links.links)):
            address = self._peers[node].peer.addresses[link]
            endpoints = self._endpoint_pair(node, link, address)
            resolve_aside(address, socket.SOCK_DGRAM, partial(_set_target, endpoints))

    def _close_links(self, node: int) -> None:
        for key in [key for key in self._out if key[0] == node]:
            for endpoint in self._out.pop(key):
                if endpoint.socket is not None:
                    del self._endpoints[endpoint.socket.fileno()]
                    self._poll.unregister(endpoint.socket)  # closing is not enough while a forked child has it
                    endpoint.socket.close()

    def _endpoint_pair(self, node: int, link: int, address: str) -> tuple[_Endpoint, _Endpoint]:
        path = _Path()
        endpoints = (_Endpoint(0, link, address, node, path), _Endpoint(1, link, address, node, path))
        self._out[node, link] = endpoints
        return endpoints

    def _connect(self, endpoints: tuple[_Endpoint, _Endpoint], target: Target) -> None:
        _set_target(endpoints, target)
        for endpoint in endpoints:
            if self._reach(endpoint):
                self._measure(endpoint)
            else:
                _log.warning("no_route", node=endpoint.node, link=endpoint.link, address=endpoint.address)
                self._room = min(self._room, DEFAULT_MTU - _HEADERS[socket.AF_INET6])

    def _reach(self, endpoint: _Endpoint) -> bool:
        """Open the socket of ``endpoint``, if there is a way to the peer."""
        now = boot_us()
        own, target = self._own[endpoint.link], endpoint.target
        if target is None or (endpoint.tried and now - endpoint.tried < _AGAIN_US):
            return False
        endpoint.tried = now
        try:
            sock = _socket(own[0], endpoint.channel)
        except OSError:  # no descriptor is free
            return False
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            sock.bind(_channel(own, endpoint.channel))
            sock.connect(_channel(target, endpoint.channel))
        except OSError:
            sock.close()
            return False
        self._adopt(endpoint, sock)
        return True

    def _measure(self, endpoint: _Endpoint) -> None:
        """Find out how much one packet of this path carries."""
        assert endpoint.socket is not None
        family = endpoint.socket.family
        try:
            mtu = endpoint.socket.getsockopt(*_MTU_OPTION[family])
        except OSError:
            mtu = DEFAULT_MTU
        if self._options.mtu:
            mtu = min(mtu, self._options.mtu)
        self._room = min(self._room, mtu - _HEADERS[family])

    def _adopt(self, endpoint: _Endpoint, sock: socket.socket) -> None:
        endpoint.socket = sock
        self._endpoints[sock.fileno()] = endpoint
        self._poll.register(sock.fileno(), select.EPOLLIN)


def _set_target(endpoints: tuple[_Endpoint, _Endpoint], target: Target | None) -> None:
    """The host name has been looked up, perhaps by another thread."""
    for endpoint in endpoints:
        endpoint.target = target
    if target is None:
        _log.warning("host_unknown", node=endpoints[0].node, address=endpoints[0].address, remedy="correct it")


def _channel(target: Target, channel: int) -> tuple[Any, ...]:
    """Tokens have the next port."""
    host, port, *more = target[1]
    return (host, port + channel, *more)


def _socket(family: socket.AddressFamily, channel: int) -> socket.socket:
    sock = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK | socket.SOCK_CLOEXEC)
    if channel == 0:
        for force, plain in ((_SO_RCVBUFFORCE, socket.SO_RCVBUF), (_SO_SNDBUFFORCE, socket.SO_SNDBUF)):
            try:
                sock.setsockopt(socket.SOL_SOCKET, force, BUFFER)  # beyond the system's limit; needs a privilege
            except OSError:
                sock.setsockopt(socket.SOL_SOCKET, plain, BUFFER)
    return sock
