"""Whom a transport has refused, for the log and the status; and how nodes with different transports find that out.

The two transports ignore each other's frames. So a ``zmq`` node sends a datagram to a peer that it cannot reach,
and a ``udp`` node answers it. These two datagrams are not authenticated; they cause nothing but a warning.

The log event is ``peer_refused`` with ``zmq``, and ``datagram_refused`` otherwise. It means that the keys do not
match, that only one side has a key, that the transports differ, or that the sender is not vsync. If only the name
of the cluster differs, the ring logs ``bad_frame`` instead.
"""

from __future__ import annotations

import struct
from collections.abc import Callable

from vsync.helpers.logs import get_logger
from vsync.types.status.node import Refusal
from vsync.types.status.problem import Problem

WARN_EVERY_US = 10_000_000  #: after this time the same warning about the same stranger is logged again
WARNINGS = 20  #: in that time, so that strangers cannot fill the log
SHOWN_US = 10_000_000  #: the status has a refusal for this time
USES_ZMQ, USES_UDP = b"v?", b"v!"
_NOTICE = struct.Struct("!2sQI")  # which transport, cluster tag, sender

_log = get_logger("vsync.transport")


def transport_notice(uses: bytes, tag: int, node: int) -> bytes:
    """Return the datagram by which ``node`` says which transport it uses."""
    return _NOTICE.pack(uses, tag, node)


def other_transport(theirs: str, ours: str) -> Problem:
    """Return why a node with another transport is refused."""
    return Problem("other_transport", f"it uses transport {theirs}, but this node uses {ours}")


class Refusals:
    """The last refusal of each node. Node 0 stands for all senders that are not known to be a node."""

    def __init__(self) -> None:
        self.is_managed: Callable[[], bool] = lambda: False  #: the hints depend on the kind of cluster
        self._last: dict[int, tuple[int, str, Problem]] = {}  # when, source, why
        self._warned: set[tuple[str, str]] = set()
        self._warned_since = 0
        self._other_key_at: int | None = None

    def note_other_key(self, now: int) -> None:
        """A caller's key did not fit during a key change. That is no fault, but it shows that the caller runs."""
        self._other_key_at = now

    def other_key_calls(self, now: int) -> bool:
        """True if that has happened recently."""
        return self._other_key_at is not None and now - self._other_key_at < SHOWN_US

    def add(self, event: str, node: int, source: str, why: Problem, now: int) -> None:
        """Keep a refusal, and log it unless there are too many warnings."""
        self._last[node] = now, source, why
        if now - self._warned_since >= WARN_EVERY_US:
            self._warned_since = now
            self._warned.clear()
        if (event, source) not in self._warned and len(self._warned) < WARNINGS:
            self._warned.add((event, source))
            _log.warning(event, source=source, why=why.text(self.is_managed()))

    def forget(self, node: int) -> None:
        """The node answers, or was removed. It was probably the unknown sender, too."""
        if self._last.pop(node, None) is not None:
            self._last.pop(0, None)

    def rows(self, now: int) -> list[Refusal]:
        """Return the recent refusals. An unknown sender is left out beside nodes, as it is probably one of them."""
        managed = self.is_managed()
        rows: list[Refusal] = [
            {"node": node or None, "source": source, "why": why.text(managed), "problem": why.row(managed)}
            for node, (at, source, why) in sorted(self._last.items())
            if now - at < SHOWN_US
        ]
        return [row for row in rows if row["node"]] or rows
