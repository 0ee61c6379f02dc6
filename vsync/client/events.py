"""The events that programs read from a session. Immutable; equal when their contents are."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple, Self

import msgpack

from vsync.errors import ProtocolError

__all__ = ["ClusterView", "Message", "NodeLife", "Process", "View", "messages_of"]


@dataclass(frozen=True, slots=True)
class NodeLife:
    """One incarnation of one node: a restarted node is another one."""

    id: int
    name: str
    incarnation: int

    def __str__(self) -> str:
        return self.name


@dataclass(frozen=True, slots=True)
class ClusterView:
    """One view of the cluster, in the same order at every member.

    ``id`` is the ring id (``representative.sequence``). A *transitional* view names the members that come from the
    same old ring; the regular one with the same ``id`` follows it. ``primary``: its members may act for the
    cluster.
    """

    id: str
    members: tuple[NodeLife, ...]
    joined: tuple[NodeLife, ...]
    left: tuple[NodeLife, ...]
    primary: bool
    transitional: bool
    reason: str

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> Self:
        """Read what a daemon sends. Raises ``KeyError`` if something is missing."""

        def lives(key: str) -> tuple[NodeLife, ...]:
            return tuple(NodeLife(m["id"], m["name"], m["incarnation"]) for m in data[key])

        return cls(
            id=data["id"],
            members=lives("members"),
            joined=lives("joined"),
            left=lives("left"),
            primary=data["primary"],
            transitional=data["transitional"],
            reason=data["reason"],
        )


@dataclass(frozen=True, slots=True)
class Process:
    """A member of a group: one session with one node.

    ``reason`` says why it stands in ``joined`` (join, nodeup) or ``left`` (leave, procdown, nodedown); it is empty
    elsewhere. ``pid`` is 0 if the node does not report it. ``data`` is what it has given to ``join``.
    """

    node: int
    session: int
    name: str
    pid: int = 0
    reason: str = ""
    data: bytes | None = None

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> Self:
        """Read what a daemon sends."""
        optional = data.get("pid", 0), data.get("reason", ""), data.get("data")
        return cls(data["node"], data["session"], data["name"], *optional)


@dataclass(frozen=True, slots=True)
class View:
    """The members of a group from here on in its stream.

    ``primary`` says whether the ring view that it belongs to is primary; ``ring`` is the id of that view.
    """

    group: str
    members: tuple[Process, ...]
    joined: tuple[Process, ...]
    left: tuple[Process, ...]
    primary: bool
    ring: str

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> Self:
        """Read what a daemon sends."""

        def processes(key: str) -> tuple[Process, ...]:
            return tuple(Process.from_dict(p) for p in data[key])

        ring = data.get("view") or {}
        return cls(
            group=data["group"],
            members=processes("members"),
            joined=processes("joined"),
            left=processes("left"),
            primary=bool(ring.get("primary", False)),
            ring=str(ring.get("id", "")),
        )


class Message(NamedTuple):
    """A message of a group.

    ``seq`` names its place, the same at every member: ``ring:position``, with ``.number`` if several were sent
    together.
    """

    group: str
    sender: Process
    seq: str
    data: bytes

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> Message:
        """Read what a daemon sends."""
        return cls(data["group"], Process.from_dict(data["sender"]), data["seq"], data["data"])


def messages_of(data: Mapping[str, Any]) -> Iterator[Message]:
    """Return the messages that were sent together. Each is made when it is asked for. Raises ``ProtocolError``."""
    group, sender, seq = data["group"], Process.from_dict(data["sender"]), data["seq"]
    try:
        batch = msgpack.unpackb(data["batch"])
    except ValueError:
        batch = None
    if type(batch) is not list or not set(map(type, batch)) <= {bytes}:  # only the sender's node has looked into it
        raise ProtocolError(f"a batch of messages in group {group!r} cannot be read")
    make = tuple.__new__  # the constructor of a named tuple takes twice as long
    return (make(Message, (group, sender, f"{seq}.{number}", each)) for number, each in enumerate(batch))
