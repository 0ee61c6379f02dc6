"""One lock of one session, and the effects that operations on it have."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import IntEnum
from functools import lru_cache, partial
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

from dlm.protocol.arguments import APART
from dlm.protocol.labels import label_in, program_in
from dlm.protocol.modes import CONFLICTING, CR, CW, EX, NL, NONE, NOTIFY, PERSISTENT, PR, PW

if TYPE_CHECKING:
    from dlm.table.messages import Op

REQUESTERS_CACHED = 1024
_FIELDS = 17  #: of an encoded lock that is not kept; snapshot format 2 has no more
_FORMER = 32  #: bits of a lock's flags; above them: which of these bits ``granted_flags`` has otherwise

Key = tuple[int, int, int]  #: node, session at that node, handle number in that session
NOBODY = 0  #: the node of a parked lock. Its own would not do: a restarted node uses its session numbers again
#: The key of a name's pin. Its session number is above that of any parked lock.
PIN = NOBODY, 1 << 33, 0


class State(IntEnum):
    """What a lock does: it holds a mode, holds one and asks for another, or waits for its first."""

    GRANTED = 0
    CONVERTING = 1
    WAITING = 2


class EffectKind(IntEnum):
    """What has happened to a lock."""

    GRANTED = 0  #: a lock or convert request has succeeded
    REFUSED = 1  #: the request failed, ``code`` says why; the mode held before, if any, stays
    CANCELED = 2  #: the request left its queue; ``mode`` is what the lock still holds, NONE if nothing
    GONE = 3  #: the lock does not exist any more
    CANCEL_DONE = 4  #: a cancel was processed; ``mode`` is 1 if it withdrew a request
    BLOCKING = 5  #: a notice, not an outcome: the lock blocks a request for ``mode``
    KEEP_DONE = 6  #: a KEEP was processed; ``mode`` is 1 if the lock is kept
    MOVED = 7  #: another session has resumed the lock


GRANTED, GONE, _WAITING = EffectKind.GRANTED, EffectKind.GONE, State.WAITING  # Python 3.11 is slow to look these up


class Step(NamedTuple):
    """One lock of a deadlock: its name and owner, the mode that it holds and the one it waits for."""

    name: bytes
    key: Key
    pid: int
    program: str
    mode: int
    asked: int

    @classmethod
    def of(cls, name: bytes, lock: Lock) -> Step:
        """Return the step for a lock as it is now."""
        return cls(name, lock.key, lock.pid, lock.program, lock.mode, lock.asked)


class Effect(NamedTuple):
    """One outcome or notice for the client of lock ``key``.

    ``value`` is the value block if the operation read it, else ``None``. ``flags`` can be DEMOTED, ALTMODE, and
    VALNOTVALID if the operation concerns a value block that is not valid. ``was`` is the former key of an adopted
    orphan. ``cycle`` is the deadlock for which a request was refused, beginning with that request: each lock waits
    for the next one or its owner, and the last for the first. ``fences`` is how many fencing tokens, from
    ``fence`` on, belong to this lock.
    """

    what: EffectKind
    key: Key
    code: str = ""
    mode: int = NONE
    fence: int = 0
    value: bytes | None = None
    flags: int = 0
    was: Key | None = None
    cycle: tuple[Step, ...] = ()
    fences: int = 1


_EffectFields = tuple[EffectKind, Key, str, int, int, bytes | None, int, Key | None, tuple[Step, ...], int]
#: Makes an effect of all its fields, faster than the class does.
effect_of: Callable[[_EffectFields], Effect] = partial(tuple.__new__, Effect)


class LockEffects(Protocol):
    """A list to which effects on locks are added. It may be a list of other effects as well."""

    def append(self, effect: Effect, /) -> None: ...
    def extend(self, effects: Iterable[Effect], /) -> None: ...


class Keeping(NamedTuple):
    """What a kept lock has beyond other locks (``dlm.table.grants.kept_locks``)."""

    ticket: bytes
    keep_ms: int  #: so long its handle is valid beyond its last lease; 0: the lock has only a ticket (M26)
    move: int  #: the number of its last RESUME


class Requester(NamedTuple):
    """Who has asked for a lock. Locks with the same requester share one object."""

    pid: int
    signature: str  #: the program, and the lock's label (``dlm.protocol.labels``)
    xid: int  #: the transaction it belongs to, 0 if none
    owner: int  #: which part of the session asked; 0: the session itself
    waiter: Key  #: whose waits the deadlock search follows: a transaction, or a part of a session


@lru_cache(REQUESTERS_CACHED)
def _requester(node: int, session: int, pid: int, program: str, xid: int, owner: int) -> Requester:
    """Return the same object for the same requester, as long as it is in the cache."""
    return Requester(pid, program, xid, owner, (0, 0, xid) if xid else (node, session, owner))


class Lock:
    """One lock of one session. ``mode`` is what it holds (NONE while it waits), ``asked`` what it wants."""

    __slots__ = (
        "asked", "cached", "dated", "fence", "flags", "granted_flags", "kept", "key", "mode", "multilock",
        "notified_mode", "notify", "orphan", "persistent", "requester", "result", "since", "state", "value",
        "wait_position", "waiter",
    )  # fmt: skip

    def __init__(self, key: Key, asked: int, flags: int = 0, value: bytes | None = None,
                 pid: int = 0, program: str = "", since: int = 0, xid: int = 0,
                 owner: int = 0) -> None:  # fmt: skip
        self.key = key
        self.mode = NONE
        self.asked = asked
        self.flags = flags  #: of the current operation, else of the last that succeeded
        #: Of the last operation that succeeded: they count again if the current one fails.
        self.granted_flags = flags
        self.value = value  #: what the current operation writes to the value block, if it writes
        self.fence = 0
        self.since = since  #: local time when its wait began, for people; not replicated
        self.dated = True  #: if false, the lock's own node may know ``since`` better
        self.state = _WAITING
        self.result = 0  #: flags for the outcome of the current operation
        self.notify = flags & NOTIFY != 0  #: its client wants blocking callbacks
        self.notified_mode = 0  #: the highest mode of its blocking callbacks since the last grant
        self.persistent = flags & PERSISTENT != 0  #: the lock outlives its session, as an orphan
        self.orphan = False  #: its session has ended
        self.cached = False  #: its client may keep it without using it (``dlm.table.grants.resource``)
        self.kept: Keeping | None = None
        self.wait_position = 0  #: the table's position when its wait began; 0 if only the master knows
        #: If it is a waiting member of a multi-lock: all names of that, sorted.
        self.multilock: tuple[bytes, ...] = ()
        self.requester = whose = _requester(key[0], key[1], pid, program, xid, owner)
        self.waiter = whose.waiter  #: as in ``requester``: the deadlock search reads it often

    @property
    def pid(self) -> int:
        """The process that asked for the lock."""
        return self.requester.pid

    @property
    def program(self) -> str:
        """The program that asked for the lock."""
        return program_in(self.requester.signature)

    @property
    def label(self) -> str:
        """What the lock tells its observers; usually nothing."""
        return label_in(self.requester.signature)

    @classmethod
    def asked_for(cls, op: Op, now: int) -> Lock:
        """Return the lock that a request asks for."""
        key = (op.node, op.session, op.h)
        lock = cls(key, op.mode, op.flags, op.value, op.pid, op.program, now, op.xid, op.owner)
        lock.multilock = op.multilock
        return lock

    def disown(self) -> None:
        """Give the lock an owner of its own, which waits for nothing. It must not be in the index of waits."""
        self.requester = _requester(*self.key[:2], *self.requester[:2], 0, APART + self.key[2] % APART)
        self.waiter = self.requester.waiter

    def encode(self) -> tuple[Any, ...]:
        """Return the replicated part as a msgpack-able tuple."""
        marks = self.notify | self.persistent << 1 | self.orphan << 2 | self.cached << 3
        flags = self.flags | (self.flags ^ self.granted_flags) << _FORMER
        operation = self.mode, self.asked, flags, self.value, self.fence
        pid, program, xid, owner, _ = self.requester
        whose = xid, owner, self.wait_position, self.multilock, *(self.kept or ())
        return (*self.key, *operation, pid, program, marks, self.notified_mode, self.result, *whose)

    @classmethod
    def decode(cls, row: tuple[Any, ...], state: State, since: int) -> Lock:
        """The inverse of ``encode``."""
        flags, changed = row[5] & (1 << _FORMER) - 1, row[5] >> _FORMER
        lock = cls((row[0], row[1], row[2]), row[4], flags, row[6], row[8], row[9], since, row[13], row[14])
        lock.granted_flags, lock.dated = flags ^ changed, False
        lock.mode, lock.fence, lock.state = row[3], row[7], state
        lock.notify, lock.persistent, lock.orphan = bool(row[10] & 1), bool(row[10] & 2), bool(row[10] & 4)
        lock.cached = bool(row[10] & 8)
        lock.notified_mode, lock.result = row[11], row[12]
        lock.wait_position, lock.multilock = row[15], row[16]
        if len(row) > _FIELDS:
            lock.kept = Keeping(*row[_FIELDS:])
        return lock


# -- lock counts -----------------------------------------------------------------------------------------------
# How many locks of a name hold each mode, packed into one integer: a table can have millions of names.
#
# The integer has a field for each mode. EX and PW exclude themselves, so their fields are small and the lowest: for
# a name with one EX lock it is 1. The other fields have room for more locks than there can be.

_COUNT_FIELDS = {EX: (0, 4), PW: (4, 4), PR: (8, 24), CW: (32, 24), CR: (56, 24), NL: (80, 24)}  #: lowest bit, bits


def mask_of(mode: int) -> int:
    """Return the bits of the field of a mode."""
    start, bits = _COUNT_FIELDS[mode]
    return (1 << bits) - 1 << start


#: What one lock adds to the integer, by its mode; ``UNITS[NONE]`` is 0.
UNITS = (*(1 << _COUNT_FIELDS[mode][0] for mode in range(NL, EX + 1)), 0)

#: ``CONFLICTS[asked]``: the fields that must be empty, but for the lock's own part, if that mode is to be granted.
CONFLICTS = tuple(sum(mask_of(mode) for mode in modes) for modes in CONFLICTING)


def highest(held: int) -> int:
    """Return the highest mode that a lock holds, NONE if there is none."""
    return next((mode for mode in range(EX, NONE, -1) if held & mask_of(mode)), NONE)
