"""The events that programs read from a session. Immutable; equal when their contents are."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Self

import msgpack

from vsync.errors import ProtocolError

__all__ = ["Claim", "ClusterView", "Message", "NodeLife", "Part", "Process", "View", "messages_of"]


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
    same old ring; the regular one with the same ``id`` follows it. ``primary``: its members have the quorum.
    That may be outdated when it is read, so use a lock if only one program may act.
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
    elsewhere. Comparisons ignore it, so a process in ``left`` equals the former member. ``pid`` is 0 if the node
    does not report it. ``data`` is what it has given to ``join``. The ``name`` of a remote client has the prefix
    ``KEY@ADDRESS/``.
    """

    node: int
    session: int
    name: str
    pid: int = 0
    reason: str = field(default="", compare=False)
    data: bytes | None = None

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> Self:
        """Read what a daemon sends."""
        optional = data.get("pid", 0), data.get("reason", ""), data.get("data")
        return cls(data["node"], data["session"], data["name"], *optional)


@dataclass(frozen=True, slots=True)
class Part:
    """Members that come into a view together: they have had the same views and messages.

    ``ring`` and ``primary`` are those of their last view.
    """

    members: tuple[Process, ...]
    ring: str
    primary: bool


@dataclass(frozen=True, slots=True)
class View:
    """The members of a group from here on in its stream.

    ``joined`` and ``left`` are the difference to the view before it in this stream. All else is equal at all who
    get a view with this ``id``. ``ring`` is the id of the cluster's view. ``primary``: this part of the cluster has
    the quorum. That may be outdated when it is read, so use a lock if only one program may act.

    Each change of the cluster gives two views. The ``transitional`` one has the members that stay together; last
    messages of the others may follow it. The next regular one names the ``parts`` that its members come from.
    If a member's first view is transitional, its ``left`` names the processes whose last messages may follow.
    A daemon that runs the first build of 0.2.0 gives no ``id``, no transitional view and no ``parts``.
    """

    group: str
    members: tuple[Process, ...]
    joined: tuple[Process, ...]
    left: tuple[Process, ...]
    primary: bool
    ring: str
    id: str = ""
    transitional: bool = False
    parts: tuple[Part, ...] = ()

    @classmethod
    def from_dict(cls, data: Mapping[str, Any], members: tuple[Process, ...] | None = None) -> Self:
        """Read what a daemon sends. ``members``: in place of those that it has named."""

        def processes(key: str) -> tuple[Process, ...]:
            return tuple(Process.from_dict(p) for p in data[key])

        ring = data.get("view") or {}
        members = processes("members") if members is None else members
        return cls(
            group=data["group"],
            members=members,
            joined=processes("joined"),
            left=processes("left"),
            primary=bool(ring.get("primary", False)),
            ring=str(ring.get("id", "")),
            id=str(ring.get("place", "")),
            transitional=bool(ring.get("transitional", False)),
            parts=tuple(_parts(ring.get("parts", ()), members)),
        )


def _parts(rows: Iterable[Mapping[str, Any]], members: tuple[Process, ...]) -> Iterator[Part]:
    """A daemon names the nodes of each part."""
    for row in rows:
        if own := tuple(member for member in members if member.node in row["nodes"]):
            yield Part(own, row["ring"], row["primary"])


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


class Claim(NamedTuple):
    """For replicas: a member has claimed to go on with its copy. ``epoch`` is the newest one after that.

    ``last_write`` is an upper bound for the place of the last write, if the nodes know one. ``returning`` names the
    nodes whose replicas are expected back after a restart, and ``absent`` the others that may have the state.
    ``began_with`` is the data of the claim that began the newest epoch, if no copy has changed since.
    ``last_change`` is an upper bound for the place of the last message that may have changed a copy.
    """

    sender: Process
    accepted: bool
    epoch: tuple[int, int, int]
    data: bytes
    last_write: tuple[int, int, int] | None = None
    returning: tuple[str, ...] = ()
    absent: tuple[str, ...] = ()
    began_with: bytes = b""
    last_change: tuple[int, int, int] | None = None

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> Claim:
        """Read what a daemon sends."""
        seq, rep, position = data["epoch"]
        verdict = Process.from_dict(data["sender"]), data["accepted"], (seq, rep, position), data["data"]
        last_write = tuple(data["last_write"]) if data.get("last_write") else None
        last_change = tuple(data["last_change"]) if data.get("last_change") else None
        nodes = tuple(data.get("returning", ())), tuple(data.get("absent", ()))
        return cls(*verdict, last_write, *nodes, data.get("began_with", b""), last_change)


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
