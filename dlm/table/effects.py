"""What the table asks of nodes after an event: outcomes for the clients of locks, and work to be done."""

from __future__ import annotations

from typing import Any, NamedTuple

from dlm.table.grants.lock import Effect, Key


class SendContents(NamedTuple):
    """This node is the master of a name in handover and multicasts its locks, as they are at this position."""

    key: bytes
    epoch: int
    contents: tuple[Any, ...]


class PurgeOrphans(NamedTuple):
    """The orphans of ``node`` (of its process ``pid``; 0: of all) shall be released. That node does it."""

    node: int
    pid: int


class ReviewName(NamedTuple):
    """A multi-lock has changed a name that is private to this node. The node notes its use, or gives it up."""

    key: bytes
    give_up: bool


class Expired(NamedTuple):
    """A parked lock was not resumed in time, so its program has lost it."""

    key: bytes
    pid: int
    program: str
    by: int  #: the node whose EXPIRE came first


class LockspaceReply(NamedTuple):
    """The reply to a request about lockspace ``space``. An empty ``code`` means success."""

    node: int
    session: int
    ticket: int
    space: str
    code: str = ""


class AskForLocks(NamedTuple):
    """Lockspace ``space`` is to be released. Do the private names of these nodes have locks in it?"""

    space: str
    position: int  #: of the release
    nodes: tuple[int, ...]


class KeptInTheWay(NamedTuple):
    """The forced release of a lockspace has failed, as it has kept locks. Each node breaks those of its clients."""

    space: str


class TicketsInTheWay(NamedTuple):
    """A change of a lockspace has failed. Each node withdraws the tickets without a keep time that it has there."""

    space: str
    is_release: bool


class LockspaceEnded(NamedTuple):
    """The lockspace was released, with all locks in it. Every node tells its clients."""

    space: str


class Counted(NamedTuple):
    """The outcome of a COUNT: the counter's value block, or a word that says why nothing was done."""

    node: int
    ticket: int
    result: bytes | str


class FactsInstalled(NamedTuple):
    """The outcome of an INSTALL."""

    node: int
    ticket: int
    refused: dict[bytes, str] | None  #: why rows were not installed, by key; ``None``: the message was void


class OwnershipChanged(NamedTuple):
    """An INSTALL has changed who may open a lockspace. Every node closes it for the other users."""

    space: str


class PermitChosen(NamedTuple):
    """The request ``lock`` has left the gate of a semaphore. The next effect is its grant on the name ``key``."""

    lock: Key
    key: bytes


class FailureStarted(NamedTuple):
    """Nodes have failed at a view: for the log."""

    failures: tuple[Any, ...]  #: ``dlm.table.failures.Failure``


class FailureResolved(NamedTuple):
    """Something that failures had to wait for has happened, so grants may be answered. ``who`` reported it."""

    node: int
    incarnation: int
    space: str
    bits: int
    who: str


FailureEvent = FailureStarted | FailureResolved

LockspaceEvent = LockspaceReply | AskForLocks | KeptInTheWay | TicketsInTheWay | LockspaceEnded

Effects = list[
    Effect | SendContents | ReviewName | PurgeOrphans | Expired | Counted | PermitChosen | LockspaceEvent
    | FailureEvent | FactsInstalled | OwnershipChanged
]  # fmt: skip
