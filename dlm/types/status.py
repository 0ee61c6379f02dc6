"""The status of the lock service (``services.dlm``) and the rows in its replies, as types (docs/ipc.md).

At run time they are plain dictionaries. Times that end in ``_us`` are microseconds.
"""

from __future__ import annotations

from typing import NotRequired, TypedDict, cast

from vsync.types.status.node import LockSummary, Status, WaitReason, lock_summary


class TableOrigin(TypedDict):
    """Where this node's lock table came from."""

    #: ``running``, ``saved`` or ``new``; or why it started empty: ``not_saved``, ``outdated``, ``no_proof``
    code: str
    text: str


class FencingRow(TypedDict):
    """An incarnation that has failed and is still to be fenced."""

    node: int
    name: str
    incarnation: int
    spaces: list[str]
    since_us: int
    actor: int | None
    step: str | None
    due_us: int | None
    attempts: int
    given_up: int
    exit: int | None
    said: str


class LongestWait(TypedDict):
    """In the lockspace ``default`` it has all keys of ``Wait``, with the name as text."""

    space: str
    waited_us: int
    name: NotRequired[str]
    by: NotRequired[list[Blocker]]
    recipe: NotRequired[RecipeWait]
    job: NotRequired[bool]
    shards: NotRequired[str]


class Waiting(TypedDict):
    waiters: int
    longest_wait: LongestWait | None
    #: The same without the standby candidates of elections, which wait by design.
    longest_blocked: LongestWait | None


class LockStatus(LockSummary, Waiting):
    ring: str
    applied: int
    names: int
    private: int
    shared: int
    handover: int
    spaces: int
    handles: int
    kept: int  #: in the whole cluster, with the parked ones
    parked: int
    cleaning: bool
    outbox: int
    sent: int
    fast: int
    ignored: int
    checksum: str
    checked: int
    diverged: int
    deadlock_searches: int
    deadlocks: int
    grants: int
    refusals: dict[str, int]
    lost: int
    broken: int
    deferred: int
    fences: list[FencingRow]
    generation: int
    grants_wait_ms: int
    #: ``None`` before the first primary view.
    table_origin: TableOrigin | None


def lock_status(status: Status) -> LockStatus | None:
    """Return this part of a node's status, if the node runs the lock service."""
    return cast("LockStatus | None", lock_summary(status))


# -- rows of locks, waits and lockspaces


class Holder(TypedDict):
    """A lock in the history of a name."""

    node: int
    session: int
    h: int
    mode: str | None  #: ``None`` before its first grant
    asked: str
    fence: int
    pid: int
    name: str  #: of the program


class LockRow(Holder):
    """A lock in a queue of a name."""

    since_us: int  #: by the boot clock of the node that replies
    orphan: bool
    cached: bool
    kept: NotRequired[bool]
    parked: NotRequired[bool]  #: a kept lock between two sessions; its node is 0
    together: list[bytes]  #: the names of its multi-lock
    label: NotRequired[str]  #: of a registration or a shard, in ``ls`` and ``show``
    permit: NotRequired[int]  #: not in replies: the live page adds it to the holders of a semaphore


class HolderRow(TypedDict):
    """A holder as its observers see it."""

    fence: int
    label: str  #: of a leader: its identity
    permit: NotRequired[int]  #: the number of a shard
    node: NotRequired[int]  #: only of a leader, as is the next
    session: NotRequired[int]


class NameRow(TypedDict):
    """Of ``ls`` and ``show``. From ``mode`` on all is ``None`` if only another node knows it."""

    name: bytes
    space: str
    state: str
    owner: int | None
    mode: str | None
    holders: list[LockRow] | None
    converting: list[LockRow] | None
    waiters: list[LockRow] | None
    fence: int | None
    value_valid: bool | None
    value: NotRequired[bytes | None]


#: In place of a ``NameRow``, for a client that asks for it: see ``dlm.types.locks.ShortRow``.
ShortNameRow = tuple[bytes, int, int, int, int, int, int, int, str]


class NameSummary(TypedDict):
    """The reply to ``summary``."""

    holders: list[LockRow]  #: except those in NL
    waiting_sessions: int
    value: bytes
    suspended: list[LockRow]  #: they hinder nobody, and their programs can still resume them


class Party(TypedDict):
    """A lock that waits, or that another one waits for."""

    node: int
    session: int
    h: int
    pid: int
    program: str
    mode: str | None
    asked: str | None
    fence: int
    orphan: bool


class Blocker(Party):
    how: str  #: "holds" or "ahead"


class RecipeWait(TypedDict):
    """The semaphore or election in which a request waits; see ``dlm.types.recipe_names``."""

    kind: str
    name: str
    holders: list[Blocker]  #: the leader, or holders of permits
    others: int  #: holders that are not listed


class Wait(Party):
    space: str
    name: bytes
    waited_us: int
    ahead: int
    by: list[Blocker]
    others: int  #: blockers that are not in ``by``
    recipe: NotRequired[RecipeWait]
    job: NotRequired[bool]  #: the name is that of a periodic job, so the request is a standby
    #: The name of the shards, if it waits for one. ``recipe`` is then their semaphore, which 0.7.0 can show.
    shards: NotRequired[str]


class Explained(Party):
    """A lock in the reply to ``why``."""

    name: bytes
    space: str
    xid: int
    held_us: int | None
    # Of one that waits:
    waited_us: NotRequired[int]
    by: NotRequired[list[Explained]]
    others: NotRequired[int]
    together: NotRequired[list[bytes]]
    again: NotRequired[bool]
    # Of one that waits for a permit:
    semaphore: NotRequired[bytes]
    permit_holders: NotRequired[list[Explained]]
    shards: NotRequired[bytes]  #: if the permit is a shard
    # Of one that blocks it:
    how: NotRequired[str]
    then: NotRequired[list[Explained]]


class Waits(TypedDict):
    """The reply to ``waits``."""

    waits: list[Wait]
    total: int
    hidden: int
    withheld: list[WaitReason]


class DeadlockStep(TypedDict):
    """A request in a cycle."""

    name: bytes
    space: str
    node: int
    session: int
    pid: int
    program: str
    mode: str | None
    asked: str | None


class HeldRow(TypedDict):
    """A lock that keeps a drain from ending."""

    space: str
    name: str | None  #: ``None`` in a lockspace that the caller may not open
    mode: str | None
    pid: int
    program: str
    orphan: bool
    fence: int  #: 0 for an orphan, and for a hidden name


class SpaceRow(TypedDict):
    """Of ``space_ls``, which also has the options and more counts."""

    name: str
    permissions: int
    created: int
    names: int
