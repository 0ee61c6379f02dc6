"""The transport over a process group of corosync. Each peer has one link, whatever networks corosync uses."""

from __future__ import annotations

import contextlib
import errno
import os
import select
import socket
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from vsync.errors import FrameError, TransportError
from vsync.helpers.clock import boot_us
from vsync.helpers.forked import close_in_child
from vsync.helpers.logs import get_logger
from vsync.transport import Hosted
from vsync.transport.bundles import Outgoing
from vsync.transport.config import TransportConfig
from vsync.transport.corosync.attendant import NO_ANSWER, Attendant
from vsync.transport.corosync.envelopes import Envelopes
from vsync.transport.corosync.library import Connection, Libraries, load
from vsync.transport.corosync.outbox import Outbox
from vsync.transport.key_change import Keys
from vsync.transport.link_monitor import NEVER, LinkTiming
from vsync.transport.redundant import BATCH, LINK_MAGIC, RedundantLinks
from vsync.types.status.node import Corosync
from vsync.types.status.problem import Problem
from vsync.types.timing import Timing
from vsync.types.views import ClusterConfig, Peer
from vsync.wire.frames import TOKEN

PACKET_BYTES = 60_000
LOOK_US = 200_000  #: between two looks at the connection
RETRY_US = 5_000  #: after corosync had no room
MARGIN_US = 500_000  #: for corosync to form its ring, after its timers have passed
PATIENCE_US = 2_000_000  #: beyond twice corosync's silence, until a connection that carries nothing is given up
SECOND = 1_000_000
_TOKEN = bytes([TOKEN])

_log = get_logger("vsync.transport")


class CorosyncTransport(RedundantLinks, Hosted):
    """One thread uses it at a time. Corosync may come and go meanwhile.

    Raises ``TransportError`` if the libraries are missing, or if this node runs already.
    """

    SINGLE = REDUNDANT = LinkTiming(busy=2 * SECOND, suspect=SECOND, down=SECOND, answer=400_000)

    def __init__(self, config: ClusterConfig, options: TransportConfig, libraries: Libraries | None = None) -> None:
        counters = "auth_failures", "corosync_connections"
        super().__init__(replace(config, peers=_one_link(config.peers)), (), options.keys, counters)
        connect = partial(Connection, libraries or load(), f"vsync/{config.cluster}", config.node)
        self.packet_bytes = PACKET_BYTES
        self.timing = lambda: config.timing
        self._envelopes = Envelopes(options.keys, config.node, self._defer, self._proven)
        self._envelopes.admit(frozenset(self._peers))
        self._connection: Connection | None = None
        self._outbox = Outbox()
        self._deferred: dict[bytes, list[int]] = {}  # receivers by frame
        self._logged: dict[str, str] = {}
        self._look_at = 0
        self._claim = _claim(self._tag, config.node)
        self._poll = select.epoll()
        self.pollables = (self._poll.fileno(),)
        self._attendant = Attendant(connect)
        self._adopt()
        close_in_child(self._forked)

    def send(self, to: Sequence[int], frame: bytes) -> None:
        self._send_counted([(to, frame)], len(frame))

    def send_together(self, outgoing: Outgoing) -> None:
        """Small frames share a message. The token comes last in it, so its receiver misses no packet."""
        if (size := sum(len(frame) for _, frame in outgoing)) <= PACKET_BYTES:
            self._send_counted(sorted(outgoing, key=lambda each: each[1][3:4] == _TOKEN), size)
        else:
            for to, frame in outgoing:
                self.send(to, frame)

    def send_once(self, node: int, address: str, frame: bytes) -> None:
        self.send((node,), frame)

    def update_peers(self, peers: Sequence[Peer]) -> None:
        super().update_peers(_one_link(peers))
        self._envelopes.admit(frozenset(self._peers))

    def receive(self) -> list[bytes]:
        """Return the frames of a batch of messages."""
        frames: list[bytes] = []
        messages, now = self._read(), boot_us()
        for node, message in messages:
            if node == self.me.node:
                self._outbox.came_back(message, now)
                continue
            for frame in self._open(node, message, now):
                if frame[:2] == LINK_MAGIC:
                    self._link_frame(frame)
                else:
                    frames.append(frame)
        self._post_deferred()
        self._flush(now)
        self.counters["frames_received"] += len(frames)
        self.counters["bytes_received"] += sum(map(len, frames))
        return frames

    def next_deadline(self) -> int:
        return min(super().next_deadline() or NEVER, self._look_at)

    def fire(self, now: int) -> None:
        """Also take a new connection, or give up one that carries nothing."""
        if now >= self._look_at:
            self._look_at = now + LOOK_US
            if self._connection is None:
                self._adopt()
            elif self._silent_us(now) > 2 * self._connection.silence_us + PATIENCE_US:
                self._give_up(NO_ANSWER)
            self._flush(now)
            self._log_changes()
        super().fire(now)
        self._post_deferred()

    def tell_facts(self, now: int) -> None:
        super().tell_facts(now)
        self._post_deferred()  # no turn may follow

    def status(self) -> dict[str, Any]:
        """Return name, key and links, and what corosync says."""
        c = self._connection
        corosync: Corosync = {
            "connected": c is not None,
            "quorate": not self.vetoed,
            "ring": c.ring if c else None,
            "nodes": c.nodes if c else [],
            "group": sorted(c.group) if c else [],
            "silence_us": c.silence_us if c else None,
            "problem": self._problem() or None,
            "timers": self._timer_advice() or None,
        }
        return {"name": "corosync", **self.key_status(), **self.link_status(), "corosync": corosync}

    def close(self) -> None:
        """Leave the group. Idempotent."""
        if not self._poll.closed:
            self._connection = None
            self._poll.close()
            self._attendant.close()
            self._claim.close()

    # ------------------------------------------------------------ sending

    def _use_keys(self, keys: Keys) -> None:
        self._envelopes.use(keys)

    def _put(self, node: int, link: int, wire: bytes) -> bool:
        self._defer(node, wire)
        return self._connection is not None

    def _defer(self, node: int, frame: bytes) -> None:
        """The pings, notices and challenges of one turn share a message, as each message wakes all nodes."""
        self._deferred.setdefault(frame, []).append(node)

    def _post_deferred(self) -> None:
        if self._deferred:
            deferred, self._deferred = self._deferred, {}
            self._post([(to, frame) for frame, to in deferred.items()])

    def _send_counted(self, outgoing: Outgoing, size: int) -> None:
        if self._post(outgoing):
            self.counters["frames_sent"] += len(outgoing)
            self.counters["bytes_sent"] += size
        else:
            self.counters["frames_dropped"] += len(outgoing)

    def _post(self, outgoing: Outgoing) -> bool:
        if self._connection is None or len(message := self._envelopes.seal(outgoing)) > self._connection.largest:
            return False
        now = boot_us()
        self._outbox.add(message, now)
        self._flush(now)
        return True

    def _flush(self, now: int) -> None:
        outbox = self._outbox
        if self._connection is None or not outbox.waiting:
            return
        try:
            outbox.flush(self._connection.send, now)
        except TransportError as e:
            self._give_up(str(e))
        self.counters["frames_dropped"] += outbox.dropped
        outbox.dropped = 0
        if outbox.ready:
            self._look_at = min(self._look_at, now + RETRY_US)

    # ------------------------------------------------------------ receiving

    def _read(self) -> list[tuple[int, bytes]]:
        connection = self._connection
        if connection is None:
            return []
        try:
            if connection.descriptors[1] in dict(self._poll.poll(0, 2)):
                connection.read_quorum()
                self.vetoed = not connection.quorate
            messages = connection.receive(BATCH)
        except TransportError as e:
            self._give_up(str(e))
            return []
        while connection.ended:
            if (node := connection.ended.pop()) in self._peers:
                self._link_broke(node, 0, boot_us())
                self._gone.append((node, "corosync says that its process has left"))
        return messages

    def _open(self, node: int, message: bytes, now: int) -> list[bytes]:
        try:
            return self._envelopes.open(node, message, now)
        except FrameError as e:
            self._refuse(
                "datagram_refused", f"corosync's node {node}", Problem.of(e), node if node in self._peers else 0
            )
            return []

    def _proven(self, node: int) -> None:
        if node in self._peers:
            self._link_made(node, 0, boot_us())

    # ------------------------------------------------------------ the connection

    def _adopt(self) -> None:
        self._connection = connection = self._attendant.offered
        if connection is not None:
            self.counters["corosync_connections"] += 1
            self.vetoed = not connection.quorate
            for descriptor in connection.descriptors:
                self._poll.register(descriptor, select.EPOLLIN)

    def _give_up(self, problem: str) -> None:
        assert self._connection is not None
        for descriptor in self._connection.descriptors:
            self._poll.unregister(descriptor)
        self.counters["frames_dropped"] += len(self._outbox.waiting)
        self._connection, self._outbox, self.vetoed = None, Outbox(), True
        self._attendant.give_back(problem)

    def _forked(self) -> None:
        """The child must not leave the group, as that would count for the parent."""
        offered = None if self._poll.closed else self._attendant.offered
        for descriptor in offered.descriptors if offered else ():
            with contextlib.suppress(OSError):
                os.close(descriptor)
        self._connection = None
        self._poll.close()
        self._claim.close()

    def _silent_us(self, now: int) -> int:
        return now - (self._outbox.expected_since or now)

    # ------------------------------------------------------------ for people

    def _problem(self) -> str:
        if self._connection is None:
            return self._attendant.problem
        if self._silent_us(boot_us()) > self._connection.silence_us + SECOND:
            return NO_ANSWER
        return "corosync has no quorum: run corosync-quorumtool to see which votes it lacks" if self.vetoed else ""

    def _timer_advice(self) -> str:
        return timer_advice(self._connection.silence_us, self.timing()) if self._connection else ""

    def _log_changes(self) -> None:
        said = {"problem": self._problem(), "timers": self._timer_advice()}
        if said["problem"] != self._logged.get("problem"):
            if said["problem"]:
                _log.error("corosync_unusable", why=said["problem"])
            else:
                _log.info("corosync_usable")
        if said["timers"] not in ("", self._logged.get("timers")):
            _log.warning("corosync_timers", why=said["timers"])
        self._logged = said


def timer_advice(silence_us: int, timing: Timing) -> str:
    """Return why the ring does not outlast such a silence of corosync, and the remedy; nothing if it does."""
    needed = silence_us + timing.hold + MARGIN_US
    if timing.token >= needed:
        return ""
    token = -(-needed // SECOND) * SECOND
    lease = max(timing.lease, token + timing.consensus + max(token // 4, SECOND))
    return (
        f"corosync delivers nothing for {silence_us / SECOND:.1f} s when a host dies, and token_ms is "
        f"{timing.token // 1000}, so all locks are suspended during that time: run vsync config set "
        f"timing.token_ms={token // 1000} timing.lease_ms={-(-lease // SECOND) * 1000}"
    )


def _one_link(peers: Sequence[Peer]) -> tuple[Peer, ...]:
    return tuple(replace(peer, addresses=("corosync",)) for peer in peers)


def _claim(tag: int, node: int) -> socket.socket:
    """Keep a second process of this node from starting, as its port does with other transports. Nothing listens."""
    claim, name = socket.socket(socket.AF_UNIX), f"vsync/{tag:x}/{node}"
    try:
        claim.bind(f"\0{name}")
    except OSError as e:
        claim.close()
        taken = f"node {node} is already running on this host: stop the process bound to @{name} (ss -xap)"
        raise TransportError(taken if e.errno == errno.EADDRINUSE else f"@{name}: {e.strerror}") from e
    return claim
