"""Lock modes, flags, and what programs are shown of the locks on a name."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from enum import IntEnum, IntFlag
from typing import Any, ClassVar

from dlm.modes import COMPATIBLE
from dlm.types.names import NO_NAMES
from dlm.types.rows import Row
from vsync.helpers.text import as_word

__all__ = ["LOW_LEVEL", "NO_FLAGS", "Flag", "Holder", "LockInfo", "Mode", "Outcome"]


class Mode(IntEnum):
    """The mode of a lock says which other modes others can hold. ``EX`` allows only NL; readers share ``PR``."""

    NL = 0  #: excludes nobody, but keeps the name and its value block
    CR = 1  #: reads, others may write
    CW = 2  #: writes, others may write as well
    PR = 3  #: reads, nobody writes
    PW = 4  #: writes, nobody else writes; others may read in CR
    EX = 5  #: writes, nobody else reads or writes

    @classmethod
    def of(cls, mode: int | str) -> Mode:
        """Return the mode with this number or name. Raises ``ValueError``."""
        return mode if type(mode) is cls else cls.parse(mode) if isinstance(mode, str) else cls(mode)

    @classmethod
    def parse(cls, text: str) -> Mode:
        """Return the mode with this name, in any case. Raises ``ValueError`` with the names of all modes."""
        try:
            return cls[text.upper()]
        except KeyError:
            raise ValueError(f"no mode {text!r}: one of {', '.join(m.name for m in cls)}") from None


class Flag(IntFlag):
    """Flags of a lock request, with the values of dlmconstants.h. docs/locks.md explains each.

    CANCEL, CONVERT, VALBLK, IVVALBLK, FORCEUNLOCK and TIMEOUT are for ``dlm.Lockspace``. ``Client`` and ``Held``
    have methods and arguments for them.
    """

    NOQUEUE = 0x1  #: refuse instead of waiting
    CANCEL = 0x2  #: unlock only withdraws the operation in progress
    CONVERT = 0x4  #: lock converts an existing lock
    VALBLK = 0x8  #: read or write the value block
    QUECVT = 0x10  #: a conversion waits behind other conversions
    IVVALBLK = 0x20  #: mark the value block as not valid
    CONVDEADLK = 0x40  #: a conversion may give up its old mode while it waits, instead of failing with Deadlock
    PERSISTENT = 0x80  #: the lock outlives its session, as an orphan of its node
    NODLCKWT = 0x100  #: deadlock detection ignores that this request waits
    NODLCKBLK = 0x200  #: deadlock detection ignores requests that wait for this lock
    EXPEDITE = 0x400  #: an NL lock is granted at once
    NOQUEUEBAST = 0x800  #: the holders get a blocking callback even if NOQUEUE refuses the request
    HEADQUE = 0x1000  #: wait at the head of the queue
    NOORDER = 0x2000  #: may overtake others in the queue
    ORPHAN = 0x4000  #: adopt an orphan with this name and mode
    ALTPR = 0x8000  #: grant PR if the requested mode is not free
    ALTCW = 0x10000  #: grant CW if the requested mode is not free
    FORCEUNLOCK = 0x20000  #: unlock even while an operation is in progress
    TIMEOUT = 0x40000  #: accepted, but the time-out is an argument

    def args(self) -> dict[str, bool]:
        """Return the flags as arguments of a request."""
        if not self:
            return {}
        return {str(flag.name).lower(): True for flag in Flag if flag & self and flag not in _NOT_SENT}


NO_FLAGS = Flag(0)
_NOT_SENT = Flag.CONVERT | Flag.TIMEOUT  #: they have arguments of their own
LOW_LEVEL = _NOT_SENT | Flag.CANCEL | Flag.VALBLK | Flag.IVVALBLK | Flag.FORCEUNLOCK


class Outcome(IntFlag):
    """What the last operation on a lock reported besides its success."""

    DEMOTED = 0x1  #: the conversion gave up its old mode while it waited (CONVDEADLK)
    VALNOTVALID = 0x2  #: the value block is not valid
    ALTMODE = 0x4  #: granted in the mode of ALTPR or ALTCW


@dataclass(frozen=True, slots=True)
class Holder(Row):
    """One lock on a name, held or requested, and whose it is.

    A holder has ``mode``, the mode that was granted. A waiter has ``asked``, the mode that it waits for; it has
    ``mode`` as well if it waits for a conversion. ``program`` is the ``name=`` of its client. ``since_us``: when it
    was requested, in microseconds on the clock of the node that was asked; 0 if that is not known.
    """

    node: int
    session: int
    handle: int
    pid: int
    program: str
    mode: Mode | None
    asked: Mode | None
    fence: int
    since_us: int
    orphan: bool = False  #: its session has ended; the lock can be adopted or purged
    together: tuple[bytes, ...] = ()  #: the names of the multi-lock that it belongs to
    cached: bool = False  #: its client may keep the lock unused until somebody else wants it
    kept: bool = False  #: it outlives its session (docs/restarts.md)
    parked: bool = False  #: it is kept, and waits for its program to come back; ``node`` is 0

    _keys: ClassVar[Mapping[str, str]] = {"handle": "h", "program": "name"}

    @classmethod
    def from_row(cls, row: Mapping[str, Any], waits: bool = False) -> Holder:
        """Make one from an element of a queue in the reply to ``ls`` or ``show``; ``waits``: not of the holders."""
        return cls.read(row if waits else {**row, "asked": None})

    @property
    def pinned(self) -> bool:
        """True for the NL lock that keeps the record of a periodic job. It belongs to no node and no process."""
        return self.node == 0 and self.mode is Mode.NL and not self.kept

    def __str__(self) -> str:
        return self.text()

    def text(self, nodes: Mapping[int, str] = NO_NAMES) -> str:
        """For people. ``nodes`` has the names of nodes by their ids."""
        wanted = f":{self.asked.name}" if self.asked is not None else ""
        if self.pinned:
            return "pinned"
        if self.parked:
            return f"parked/{self.pid or '?'}"
        return f"{nodes.get(self.node, self.node)}/{self.pid or self.session}{wanted}{self._remark()}"

    def who_with(self, nodes: Mapping[int, str]) -> str:
        """Describe its process for a message. ``nodes`` has the names of nodes by their ids."""
        if self.pinned:
            return "the pin of a periodic job"
        process = f"process {self.pid or '?'} ({as_word(self.program or '?')})"
        if self.parked:
            return f"{process} (disconnected; its lock is kept)"
        return f"{'an orphan of ' if self.orphan else ''}{process} of node {nodes.get(self.node, self.node)}"

    def _remark(self) -> str:
        others = len(self.together) - 1
        if others > 0:
            return f"(with {others} {'other' if others == 1 else 'others'})"
        return "(orphan)" if self.orphan else "(cached)" if self.cached else "(kept)" if self.kept else ""


@dataclass(frozen=True, slots=True)
class LockInfo(Row):
    """One name, with its holders and waiters in the order in which they are served.

    ``state``: ``shared`` (a common name: all nodes have the queues), ``private`` (node ``owner`` has them) or
    ``handover`` (the owner is about to send them to all). If the owner could not be asked the queues are ``None``.
    ``fence`` is the highest fencing token among the locks. ``value`` is the value block as it was last written.
    """

    name: bytes
    state: str
    owner: int | None
    mode: Mode | None
    holders: tuple[Holder, ...] | None
    converting: tuple[Holder, ...] | None
    waiters: tuple[Holder, ...] | None
    fence: int | None
    value_valid: bool | None
    value: bytes | None = None

    @classmethod
    def from_row(cls, row: Mapping[str, Any]) -> LockInfo:
        """Make one from the node's reply to ``show``, or from a row of ``ls``."""
        if not (row.get("converting") or row.get("waiters")):
            return cls.read(row)
        queues = {key: row[key] for key in ("converting", "waiters") if row.get(key)}
        waiting = {key: [Holder.from_row(one, waits=True) for one in queue] for key, queue in queues.items()}
        return cls.read({**row, **waiting})

    def blockers(self, node: int, session: int, handle: int) -> tuple[Holder, ...]:
        """Return what that lock waits for: locks in an incompatible mode, then the requests ahead of it.

        Empty if it does not wait, or if this node does not know the queues.
        """
        converting, waiting = self.converting or (), self.waiters or ()
        queue = (*converting, *waiting)
        me = (node, session, handle)
        at = next((i for i, one in enumerate(queue) if (one.node, one.session, one.handle) == me), None)
        asked = None if at is None else queue[at].asked
        if at is None or asked is None:
            return ()
        holding = (*(self.holders or ()), *converting)
        found = [one for one in holding if one.mode is not None and not COMPATIBLE[one.mode][asked]]
        found += queue[:at]
        return tuple(one for one in dict.fromkeys(found) if one is not queue[at])
