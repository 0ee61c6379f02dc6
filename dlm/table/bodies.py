"""The fields of each kind of message, in the order in which they travel (``dlm.table.messages``).

A sender makes a body with its class. A receiver gets a plain tuple, and names its fields with ``read``. A *key* is
a lockspace and a name in one byte string. ``h`` is the number of a lock handle in its session.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, TypeVar

__all__ = [
    "KEY", "MODE", "Answer", "Arrive", "Batch", "Break", "Broken", "CancelAll", "CatchUp", "Cause", "Chunk",
    "Cleared", "ClearedUpTo", "Count", "End", "FenceTried", "GiveBack", "Goodbye", "Install", "LockAll", "Look",
    "Mark", "Operation", "Ownership", "Permit", "Pin", "Publish", "Purge", "Question", "RefillSome", "SpaceAnswer",
    "SpaceChange", "SpaceCreate", "SpaceRelease", "SpaceSet", "Stop", "UnlockAll", "read",
]  # fmt: skip

Body = TypeVar("Body", bound=NamedTuple)


def read(fields: type[Body], body: tuple[Any, ...]) -> Body:
    """Return a body with the names of its fields. What follows them is left out: later releases may append some."""
    return fields(*body[: len(fields._fields)])


# -- locks


class Operation(NamedTuple):
    """LOCK, CONVERT, UNLOCK, CANCEL, IN_USE, KEEP, RESUME and EXPIRE. Only LOCK and RESUME have ``pid`` and
    ``program``.

    KEEP has the keep time in ms as ``flags``, RESUME the move number. EXPIRE has the key of a parked lock in
    ``session`` and ``h``. All three have the ticket as ``value``. The KEEP of a cached lock may have its current
    fencing token as ``xid``, and any KEEP may have the mode ``REPLACE``. Both count only in the view whose sequence
    number is ``owner``.

    These are most of all messages, so senders and the table pass the fields as arguments and make no such object.
    """

    key: bytes
    session: int
    h: int
    mode: int
    flags: int
    value: bytes | None
    pid: int = 0
    program: str = ""
    xid: int = 0
    owner: int = 0


#: For hot paths, which read one field of an ``Operation`` as ``body[KEY]``. ``Publish`` has its key there too.
KEY, MODE = Operation._fields.index("key"), Operation._fields.index("mode")


class Batch(NamedTuple):
    """BATCH."""

    payloads: Sequence[bytes]


class End(NamedTuple):
    """END: a session has ended. Its locks are released, or become orphans."""

    session: int
    locks: tuple[tuple[bytes, int], ...]  #: key, h


class LockAll(NamedTuple):
    """LOCK_ALL: all of these locks or none. Their handles are ``h``, ``h + 1`` and so on."""

    session: int
    h: int
    locks: tuple[tuple[bytes, int, int], ...]  #: key, mode, flags
    pid: int
    program: str
    xid: int
    owner: int


class UnlockAll(NamedTuple):
    """UNLOCK_ALL."""

    session: int
    locks: tuple[tuple[bytes, int, int, bytes | None], ...]  #: key, h, flags, value block


class CancelAll(NamedTuple):
    """CANCEL_ALL."""

    session: int
    flags: int
    locks: tuple[tuple[bytes, int], ...]  #: key, h


class Purge(NamedTuple):
    """PURGE: a node is to release the orphans of a process. The sender has checked the permission."""

    node: int
    pid: int


class Pin(NamedTuple):
    """PIN: add or remove the pin of a name. It is void in another view, whose members may not all know it."""

    key: bytes
    on: bool
    account: int
    view_seq: int
    view_rep: int


class Arrive(NamedTuple):
    """ARRIVE: the request of a barrier's party (``dlm.table.table``)."""

    key: bytes
    session: int
    h: int
    is_try: bool
    value: bytes  #: see ``dlm.protocol.passage.ARRIVAL``
    pid: int
    program: str
    owner: int
    view_seq: int
    view_rep: int


class Count(NamedTuple):
    """COUNT: add to a counter, or read it (``dlm.table.facts.counters``)."""

    key: bytes
    ticket: int
    amount: int | None  #: ``None``: only read
    start: int  #: the value of a counter that does not exist
    uid: int
    is_operator: bool
    quota: int  #: how many counters this user may have, as its node has computed from the free bytes
    view_seq: int
    view_rep: int


class Install(NamedTuple):
    """INSTALL: write rows of facts into the table (``dlm.table.facts.installation``)."""

    ticket: int
    rows: tuple[tuple[bytes, bytes | None], ...]  #: key, row; ``None`` removes a pin
    is_repeat: bool  #: an earlier message with these rows may have taken effect
    view_seq: int
    view_rep: int
    expected: tuple[bytes, ...] = ()  #: for each row, the digest of the only one that it may replace


class Permit(NamedTuple):
    """PERMIT: a request for a permit of a semaphore (``dlm.table.grants.permits``)."""

    key: bytes  #: of the gate
    session: int
    h: int
    is_try: bool
    pid: int
    program: str
    owner: int  #: has the size of the semaphore (``dlm.protocol.permits.Size``)
    view_seq: int
    view_rep: int
    caller: bytes  #: who waits (``dlm.protocol.permits.CALLER``), only so that ``why`` can follow a chain of waits


# -- private names


class Ownership(NamedTuple):
    """YIELD: the master asks to make the name shared. REFILL: it asks for another block of fencing tokens."""

    key: bytes
    epoch: int


class RefillSome(NamedTuple):
    """REFILL_SOME: a REFILL with the size of the block."""

    key: bytes
    epoch: int
    size: int


class Publish(NamedTuple):
    """PUBLISH: the former master ends the handover."""

    key: bytes
    epoch: int
    contents: tuple[Any, ...]  #: of ``Resource.encode``


class GiveBack(NamedTuple):
    """GIVE_BACK: private names that their master does not use any more."""

    names: tuple[tuple[bytes, int], ...]  #: key, epoch


# -- lockspaces


class SpaceChange(NamedTuple):
    """How the bodies of SPACE_CREATE, SPACE_SET and SPACE_RELEASE begin."""

    space: str
    session: int
    ticket: int  #: 0 unless a client awaits a reply


class SpaceCreate(NamedTuple):
    """SPACE_CREATE. Session and ticket are 0 if no client waits for the result."""

    space: str
    session: int
    ticket: int
    how: int
    uid: int
    gid: int
    permissions: int
    value_limit: int
    options: tuple[bool, int, bool, bool]  #: ``dlm.table.lockspace_options.Options``


class SpaceSet(NamedTuple):
    """SPACE_SET. SPACE_SET_IN_VIEW appends the id of a view; with it absent nodes are fenced as at a creation."""

    space: str
    session: int
    ticket: int
    changes: tuple[bool | None, int | None, bool | None, bool | None]


class SpaceRelease(NamedTuple):
    """SPACE_RELEASE. SPACE_RELEASE_IN_VIEW has no force and appends the id of a view; it is void in another one."""

    space: str
    session: int
    ticket: int
    force: int


class SpaceAnswer(NamedTuple):
    """SPACE_ANSWER: whether the sender's private names have locks in a lockspace that is being released."""

    space: str
    position: int  #: of the release
    busy: bool


# -- failed nodes


class Cleared(NamedTuple):
    """CLEARED: what the failures of a node needed has happened (``dlm.table.failures``)."""

    node: int
    incarnation: int
    space: str  #: or "*"
    bits: int
    who: str


class ClearedUpTo(NamedTuple):
    """CLEARED with the position of the last failure that it is about."""

    node: int
    incarnation: int
    space: str
    bits: int
    who: str
    position: int | None = None


class FenceTried(NamedTuple):
    """FENCE_TRIED (``dlm.table.node_fencing``)."""

    node: int
    incarnation: int
    attempts: int
    exit_code: int | None
    text: str
    gave_up: bool


class Cause(NamedTuple):
    """NO_HOLDERS: the sender, membership and serial number of a forced release; or 0, the id of a view, and 0."""

    node: int
    ring_seq: int
    ring_rep: int
    serial: int


# -- copies of the table


class Chunk(NamedTuple):
    """CHUNK: a piece of the table for a node that joins (``dlm.table.copies.state_transfer``)."""

    view_seq: int
    view_rep: int
    number: int
    last: bool
    data: bytes


class CatchUp(NamedTuple):
    """CATCH_UP: a piece of what a member has missed (``dlm.table.copies.catch_up``)."""

    view_seq: int
    view_rep: int
    number: int
    total: int
    data: bytes


class Look(NamedTuple):
    """LOOK: names whose state goes into the rolling checksum (``dlm.table.checksum``)."""

    keys: Sequence[bytes]


class Mark(NamedTuple):
    """CHECK: the checksum of the lowest full member. VOTE: that of the sender, if it has one."""

    view_seq: int
    view_rep: int
    position: int
    value: int | None


# -- questions and breaks


class Question(NamedTuple):
    """QUESTION (``dlm.node.inspection.questions``)."""

    ticket: int
    fresh: bool
    age: int
    wanted: tuple[tuple[int, Sequence[bytes]], ...]  #: node, keys
    pid: int = 0
    may_deflate: bool = False
    short: bool = False  #: the answers may have short rows


class Answer(NamedTuple):
    """ANSWER to the node that has asked."""

    node: int
    incarnation: int
    ticket: int
    time: int  #: by the sender's clock
    answers: Any  #: key, row or nil, times; deflated while they travel


class Goodbye(NamedTuple):
    """GOODBYE: the sender leaves, and has released its locks. The table does not read this body."""

    lost: object = 0  #: how many locks the stop has cost; omitted if none. ``decode`` does not check its type


class Stop(NamedTuple):
    """STOP (``dlm.node.restarts.full_stop``): where the sender stands in a view in which members are stopping."""

    view_seq: int
    view_rep: int
    is_stopping: bool
    has_table: bool
    is_ready: bool  #: it is paused, and its clients have had their locks kept


class Break(NamedTuple):
    """BREAK (``dlm.node.operators.breaks``)."""

    ticket: int
    key: bytes
    lock: tuple[int, int, int]  #: node, session, h
    fence: int
    uid: int  #: 0 for an operator
    by: str


class Broken(NamedTuple):
    """BROKEN: the outcome for the node that has asked."""

    node: int
    incarnation: int
    ticket: int
    outcome: str
    note: tuple[bytes, tuple[int, int, int], tuple[int, int, int, str], str] | None  #: key, lock, what it held, by
