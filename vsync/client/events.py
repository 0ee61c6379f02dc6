"""The events that programs read from a session. Immutable; equal when their contents are."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Self

import msgpack

from vsync.errors import ProtocolError


@dataclass(frozen=True, slots=True)
class NodeLife:
    """One incarnation of a node, that is, one run of its process."""

    id: int  #: The ID of the node.
    name: str  #: The name of the node.
    incarnation: int  #: The number of this run. It changes whenever the node restarts.

    def __str__(self) -> str:
        return self.name


@dataclass(frozen=True, slots=True)
class ClusterView:
    """An agreed list of the cluster's member nodes. All members see the views in the same order."""

    id: str  #: The ring ID, in the form ``representative.sequence``.
    members: tuple[NodeLife, ...]  #: The nodes in this view.
    joined: tuple[NodeLife, ...]  #: The nodes that have joined since the previous regular view.
    left: tuple[NodeLife, ...]  #: The nodes that have left since the previous regular view.
    #: Whether the members have quorum. The value may be out of date by the time you read it, so use a lock if only
    #: one program may act.
    primary: bool
    #: Whether this is a transitional view, which lists only the members that come from the same previous ring. The
    #: regular view with the same ``id`` follows it.
    transitional: bool
    reason: str  #: Why the view changed.

    @classmethod
    def _from_dict(cls, data: Mapping[str, Any]) -> Self:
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
    """A member of a process group. Each member is one session with one node."""

    node: int  #: The ID of the node to which the member is connected.
    session: int  #: The number of the member's session on that node.
    name: str  #: The name of the session. The name of a remote client has the prefix ``KEY@ADDRESS/``.
    pid: int = 0  #: The process ID, or 0 if the node does not report it.
    #: Why the process is listed in :attr:`vsync.View.joined` (``join``, ``nodeup``) or :attr:`vsync.View.left`
    #: (``leave``, ``procdown``, ``nodedown``). It is empty elsewhere. Comparisons ignore this field, so an entry in
    #: ``left`` equals the corresponding member of the previous view.
    reason: str = field(default="", compare=False)
    data: bytes | None = None  #: The data that the member passed to :meth:`vsync.Client.join`, or ``None``.

    @classmethod
    def _from_dict(cls, data: Mapping[str, Any]) -> Self:
        """Read what a daemon sends."""
        optional = data.get("pid", 0), data.get("reason", ""), data.get("data")
        return cls(data["node"], data["session"], data["name"], *optional)


@dataclass(frozen=True, slots=True)
class Part:
    """Members that enter a view together, having received the same views and messages."""

    members: tuple[Process, ...]  #: The processes in this part.
    ring: str  #: The ring ID of their previous view.
    primary: bool  #: Whether their previous view was primary.


@dataclass(frozen=True, slots=True)
class View:
    """The membership of a process group from this point in its event stream onward.

    All recipients of a view with the same ``id`` see the same fields, except for ``joined`` and ``left``.

    Each change of the cluster's membership produces two views. The *transitional* view lists the members that stay
    together, and may be followed by the last messages of the departing members. The *regular* view comes next, and
    lists the ``parts`` from which its members come. If a member's first view is transitional, its ``left`` lists
    the processes whose last messages may follow.
    """

    group: str  #: The name of the group.
    members: tuple[Process, ...]  #: The processes in this view.
    joined: tuple[Process, ...]  #: The processes that have joined since the previous view in this stream.
    left: tuple[Process, ...]  #: The processes that have left since the previous view in this stream.
    #: Whether this part of the cluster has quorum. The value may be out of date by the time you read it, so use a
    #: lock if only one program may act.
    primary: bool
    ring: str  #: The ID of the cluster's view, as in :attr:`vsync.ClusterView.id`.
    id: str = ""  #: The ID of this view of the group.
    transitional: bool = False  #: Whether this is a transitional view.
    parts: tuple[Part, ...] = ()  #: In the regular view after a cluster change, the members grouped by origin.

    @classmethod
    def _from_dict(cls, data: Mapping[str, Any], members: tuple[Process, ...] | None = None) -> Self:
        """Read what a daemon sends. ``members``: in place of those that it has named."""

        def processes(key: str) -> tuple[Process, ...]:
            return tuple(Process._from_dict(p) for p in data[key])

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
    """A message that was delivered in a process group."""

    group: str  #: The name of the group.
    sender: Process  #: The member that sent the message.
    #: The place of the message in the delivery order, which is the same at every member. The format is
    #: ``ring:position``, followed by ``.number`` if several messages were sent in one batch.
    seq: str
    data: bytes  #: The contents of the message.

    @classmethod
    def _from_dict(cls, data: Mapping[str, Any]) -> Message:
        """Read what a daemon sends."""
        return cls(data["group"], Process._from_dict(data["sender"]), data["seq"], data["data"])


class StateEvent(NamedTuple):
    """For replicas: a push of the service ``states``, or with the kind ``answer`` a function that takes a reply."""

    kind: str
    data: Any


def batch_of(data: Mapping[str, Any]) -> list[bytes]:
    """Return the contents of the messages that were sent together. Raises ``ProtocolError``."""
    try:
        batch = msgpack.unpackb(data["batch"])
    except ValueError:
        batch = None
    if type(batch) is not list or not set(map(type, batch)) <= {bytes}:  # only the sender's node has looked into it
        raise ProtocolError(f"a batch of messages in group {data['group']!r} cannot be read")
    return batch


def messages_of(data: Mapping[str, Any], batch: list[bytes] | None = None) -> Iterator[Message]:
    """Return those messages. Each is made when it is asked for. ``batch``: the result of ``batch_of``, if known."""
    group, sender, seq = data["group"], Process._from_dict(data["sender"]), data["seq"]
    batch = batch_of(data) if batch is None else batch
    make = tuple.__new__  # the constructor of a named tuple takes twice as long
    return (make(Message, (group, sender, f"{seq}.{number}", each)) for number, each in enumerate(batch))
