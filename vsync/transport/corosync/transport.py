"""The transport over a process group of corosync. Each peer has one link, whatever networks corosync uses."""

from __future__ import annotations

import contextlib
import errno
import os
import secrets
import select
import socket
import threading
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from vsync.errors import FrameError, TransportError
from vsync.helpers.clock import boot_us
from vsync.helpers.forked import close_in_child
from vsync.helpers.logs import get_logger
from vsync.helpers.shapes import unpacked
from vsync.transport import Hosted
from vsync.transport.bundles import Outgoing
from vsync.transport.cluster_key import Keys
from vsync.transport.config import TransportConfig
from vsync.transport.corosync.library import Connection, Libraries, NotAdmitted, load
from vsync.transport.link_monitor import NEVER, LinkTiming
from vsync.transport.redundant import BATCH, LINK_MAGIC, RedundantLinks
from vsync.transport.udp_encryption import AuthenticationFailed, Decryptor, Encryptor, new_salt
from vsync.types.status.node import Corosync
from vsync.types.status.problem import Problem
from vsync.types.timing import Timing
from vsync.types.views import ClusterConfig, Peer
from vsync.wire.frames import TOKEN, pack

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
        super().__init__(replace(config, peers=_one_link(config.peers)), (), options._keys, counters)
        connect = partial(Connection, libraries or load(), f"vsync/{config.cluster}", config.node)
        self.packet_bytes = PACKET_BYTES
        self.timing = lambda: config.timing
        self._envelopes = Envelopes(options._keys, config.node, self._defer, self._proven)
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


# -- attendant -------------------------------------------------------------------------------------------------
# The thread that makes all calls which wait for corosync. So a daemon that stands still never stops the node.

RETRY_S = 0.2
NOT_ADMITTED_S = 15.0  #: the pause doubles up to this while corosync refuses the user, as it logs each attempt
TIMERS_S = 2.0  #: between two looks at corosync's timers, which change when it reloads its file
WAIT_S = 1.0  #: for the first attempt, and for the end
NO_ANSWER = "corosync does not answer"


class Attendant:
    """Opens a connection and offers it. When it is given back, closes it and opens the next one."""

    def __init__(self, connect: Callable[[], Connection]) -> None:
        self.offered: Connection | None = None
        self.problem = NO_ANSWER  #: why none is offered
        self._connect = connect
        self._tried, self._back, self._closed = threading.Event(), threading.Event(), threading.Event()
        self._thread = threading.Thread(target=self._run, name="vsync-corosync", daemon=True)
        self._thread.start()
        self._tried.wait(WAIT_S)

    def give_back(self, problem: str) -> None:
        """The caller does not use the connection any more."""
        self.offered, self.problem = None, problem
        self._back.set()

    def close(self) -> None:
        """The same, for good."""
        self._closed.set()
        self._back.set()
        self._thread.join(WAIT_S)

    def _run(self) -> None:
        pause = RETRY_S
        while not self._closed.is_set():
            try:
                self._offer(self._connect())
                pause = RETRY_S
            except TransportError as e:
                pause = min(2 * pause, NOT_ADMITTED_S) if isinstance(e, NotAdmitted) else RETRY_S
                self.problem = str(e)
                self._tried.set()
            self._closed.wait(pause)

    def _offer(self, connection: Connection) -> None:
        self.offered = connection
        self._tried.set()
        while not self._back.wait(TIMERS_S):
            with contextlib.suppress(TransportError):  # the node notices the end of the daemon by itself
                connection.read_timers()
        self._back.clear()
        connection.close()


# -- envelopes -------------------------------------------------------------------------------------------------
# Frames as messages of a process group. Corosync may run without encryption, so they are sealed here.
#
# ::
#
#     a datagram of ``udp_encryption`` for receiver 0, with msgpack in it: [[[node, …], frame], …]
#
# Every member gets every message, so it is sealed once for all. A process is known by its random salt alone:
# process ids repeat, and incarnations are the ring's business. Its frames count once it has answered a challenge.
# Each challenge is good for one answer, so nothing that was recorded before passes.

CHALLENGE_US = 250_000  #: between two challenges to one node
_ALL = 0
_CHALLENGE, _ANSWER = b"V?", b"V!"
_SHAPE = [([int], bytes)]


class Envelopes:
    """Seals and opens for node ``me``. ``send`` sends a frame; ``proven`` is told of each new process of a node."""

    def __init__(
        self, keys: Keys, me: int, send: Callable[[int, bytes], None], proven: Callable[[int], None]
    ) -> None:
        self._me, self._send, self._proven = me, send, proven
        self._encryptor = Encryptor(keys.key, me, 0, new_salt(), _ALL)
        self._decryptor = Decryptor(keys.key, _ALL, frozenset())
        self._challenges: dict[int, tuple[bytes, int]] = {}  # by node: the number, and when to repeat it
        self.admit = self._decryptor.admit
        self.use(keys)

    def use(self, keys: Keys) -> None:
        """Go on with these keys."""
        self._encryptor.use(keys.accepted[0])
        self._decryptor.accept(keys.accepted)

    def seal(self, outgoing: Outgoing) -> bytes:
        """Return one message with all these frames."""
        return self._encryptor.seal(pack(outgoing), b"\0")

    def open(self, node: int, message: bytes, now: int) -> list[bytes]:
        """Return the frames for this node in a message from ``node``; none if it may be a copy.

        Raises ``FrameError`` with the reason if it is refused.
        """
        opened = self._decryptor.open(message)
        if opened is None:
            return []
        if opened[0] != node:
            raise AuthenticationFailed(f"its message claims to be from node {opened[0]}")
        try:
            frames = [frame for to, frame in unpacked(opened[1], _SHAPE) if self._me in to]
        except ValueError as e:
            raise FrameError("its message has an unknown format") from e
        for frame in frames:
            if frame[:2] == _CHALLENGE:
                self._send(node, _ANSWER + frame[2:])
        if self._decryptor.unproven is not None and not self._answers(node, frames, now):
            return []
        return [frame for frame in frames if frame[:2] not in (_CHALLENGE, _ANSWER)]

    def _answers(self, node: int, frames: list[bytes], now: int) -> bool:
        """True if the answer to the challenge is among these. Otherwise ask for it."""
        number, due = self._challenges.get(node) or (secrets.token_bytes(16), now)
        if _ANSWER + number in frames:
            del self._challenges[node]
            self._decryptor.prove()
            self._proven(node)
            return True
        if now >= due:
            self._challenges[node] = number, now + CHALLENGE_US
            self._send(node, _CHALLENGE + number)
        return False


# -- outbox ----------------------------------------------------------------------------------------------------
# Messages on their way to corosync. Pure: time is an argument, in µs.
#
# libcpg spins without end if its daemon has too many unread messages. Each message comes back to its sender, so the
# outbox counts those that have not, and stops early. Corosync may lose one; the next that comes back stands for it.

WINDOW, WINDOW_BYTES = 64, 512 << 10  #: given to corosync, and not back yet
WAITING, WAITING_BYTES = 256, 8 << 20
STALE_US = 1_000_000  #: the ring has repeated an older frame, or does not need it any more


class Outbox:
    """No two messages are equal."""

    def __init__(self) -> None:
        self.dropped = 0
        self.under_way: deque[bytes] = deque()
        self.waiting: deque[tuple[int, bytes]] = deque()
        self.expected_since: int | None = None  #: since when a message should come back, and none has
        self._under_way_bytes = self._waiting_bytes = 0

    @property
    def ready(self) -> bool:
        """True if a message waits and may be sent."""
        return bool(self.waiting) and len(self.under_way) < WINDOW and self._under_way_bytes < WINDOW_BYTES

    def add(self, message: bytes, now: int) -> None:
        """The oldest messages make room for it."""
        if self.expected_since is None:
            self.expected_since = now
        self.waiting.append((now, message))
        self._waiting_bytes += len(message)
        while len(self.waiting) > WAITING or self._waiting_bytes > WAITING_BYTES:
            self._drop()

    def flush(self, send: Callable[[bytes], bool], now: int) -> None:
        """Send until the window is full or ``send`` returns false."""
        while len(self.waiting) > 1 and now - self.waiting[0][0] > STALE_US:  # the last one is still expected back
            self._drop()
        while self.ready and send(self.waiting[0][1]):
            self.under_way.append(self._take())
            self._under_way_bytes += len(self.under_way[-1])

    def came_back(self, message: bytes, now: int) -> None:
        """Corosync has delivered a message from this host. It may be of another process or connection."""
        if message in self.under_way:
            for _ in range(self.under_way.index(message) + 1):
                self._under_way_bytes -= len(self.under_way.popleft())
            self.expected_since = now if self.under_way or self.waiting else None

    def _take(self) -> bytes:
        _, message = self.waiting.popleft()
        self._waiting_bytes -= len(message)
        return message

    def _drop(self) -> None:
        self._take()
        self.dropped += 1
