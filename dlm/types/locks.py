"""Lock modes, flags, and what programs are shown of the locks on a name."""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum, IntFlag
from operator import itemgetter
from typing import Any, ClassVar

from dlm.protocol.modes import COMPATIBLE
from dlm.types.names import NO_NAMES, name_text
from dlm.types.recipe_names import ANCHOR_SESSION
from dlm.types.rows import Row, frozen_row
from vsync.helpers.text import as_word, process_at, process_text, quoted

PIN_TEXT, ANCHOR_TEXT = "the pin of a stored value", "the anchor of a semaphore"


class Mode(IntEnum):
    """A lock mode, which determines the modes that other clients can hold on the same name simultaneously.

    ``EX`` is compatible only with ``NL``. Readers share a name in ``PR``.
    """

    NL = 0  #: Null. Blocks no other lock, but preserves the name and its value block.
    CR = 1  #: Concurrent read. The holder reads, and other holders may write.
    CW = 2  #: Concurrent write. The holder writes, and other holders may also write.
    PR = 3  #: Protected read. The holder reads, and no holder writes.
    PW = 4  #: Protected write. Only this holder writes, but other holders may read in ``CR``.
    EX = 5  #: Exclusive. No other holder reads or writes.

    @classmethod
    def of(cls, mode: Mode | str) -> Mode:
        """Return ``mode`` itself, or the mode that has this name.

        Raises:
            TypeError: ``mode`` is neither a mode nor a string. Use ``dlm.Mode(number)`` to convert a number.
            ValueError: There is no such mode.
        """
        if isinstance(mode, cls):
            return mode
        if isinstance(mode, str):
            return cls.parse(mode)
        # Other libraries take a timeout after the name. As a mode, 3 would be PR, which lets other holders in.
        raise TypeError(f"{mode!r} is not a lock mode: write timeout={mode!r}, or pass a dlm.Mode or its name")

    @classmethod
    def parse(cls, text: str) -> Mode:
        """Return the mode whose name is ``text``, ignoring case.

        Raises:
            ValueError: There is no such mode. The message lists the valid names.
        """
        try:
            return cls[text.upper()]
        except KeyError:
            names = ", ".join(mode.name for mode in cls)
            raise ValueError(
                f"unknown mode {quoted(text)}: use one of {names}; EX is exclusive, and PR is shared"
            ) from None


class Flag(IntFlag):
    """The flags of a lock request. The numeric values are those of Linux's ``dlmconstants.h``.

    ``CANCEL``, ``CONVERT``, ``VALBLK``, ``IVVALBLK``, ``FORCEUNLOCK`` and ``TIMEOUT`` are only for
    :class:`~dlm.Lockspace`. :class:`~dlm.Client` and :class:`~dlm.Held` provide methods and arguments instead.
    """

    NOQUEUE = 0x1  #: Refuse the request if it would have to wait.
    CANCEL = 0x2  #: Make ``unlock`` cancel the operation in progress instead of releasing the lock.
    CONVERT = 0x4  #: Make ``lock`` convert an existing lock.
    VALBLK = 0x8  #: Read or write the value block.
    QUECVT = 0x10  #: Queue this conversion behind other waiting conversions.
    IVVALBLK = 0x20  #: Mark the value block as invalid.
    #: Allow a waiting conversion to give up its previous mode instead of failing with :exc:`~dlm.Deadlock`.
    CONVDEADLK = 0x40
    PERSISTENT = 0x80  #: Let the lock outlive its session, as an orphan on its node.
    NODLCKWT = 0x100  #: Exclude this request's wait from deadlock detection.
    NODLCKBLK = 0x200  #: Exclude waits for this lock from deadlock detection.
    EXPEDITE = 0x400  #: Grant an ``NL`` lock immediately.
    NOQUEUEBAST = 0x800  #: Send the holders a blocking callback even if ``NOQUEUE`` refuses the request.
    HEADQUE = 0x1000  #: Wait at the head of the queue.
    NOORDER = 0x2000  #: Allow the request to overtake other requests in the queue.
    ORPHAN = 0x4000  #: Adopt an orphan that has this name and mode.
    ALTPR = 0x8000  #: Grant ``PR`` if the requested mode is not available.
    ALTCW = 0x10000  #: Grant ``CW`` if the requested mode is not available.
    FORCEUNLOCK = 0x20000  #: Unlock even while an operation is in progress.
    TIMEOUT = 0x40000  #: Accepted, but has no effect. Use the ``timeout`` argument.

    def _args(self) -> dict[str, bool]:
        """Return the flags as arguments of a request."""
        if not self:
            return {}
        return {str(flag.name).lower(): True for flag in Flag if flag & self and flag not in _NOT_SENT}


NO_FLAGS = Flag(0)
_NOT_SENT = Flag.CONVERT | Flag.TIMEOUT  #: they have arguments of their own
LOW_LEVEL = _NOT_SENT | Flag.CANCEL | Flag.VALBLK | Flag.IVVALBLK | Flag.FORCEUNLOCK


class Outcome(IntFlag):
    """Flags that give additional information about the most recent operation on a lock."""

    #: The conversion gave up its previous mode while it waited, as ``Flag.CONVDEADLK`` allows. Also set if that is
    #: unknown, because the connection broke before the reply.
    DEMOTED = 0x1
    VALNOTVALID = 0x2  #: The value block is invalid.
    ALTMODE = 0x4  #: The lock was granted in the alternative mode of ``Flag.ALTPR`` or ``Flag.ALTCW``.


@frozen_row
class Holder(Row):
    """One held or requested lock on a name, and its owner.

    A holder has a ``mode``, a waiter has an ``asked`` mode, and a lock that is waiting for a conversion has both.
    """

    node: int  #: The ID of the owner's node.
    session: int  #: The number of the owner's session on that node.
    handle: int  #: The ID of the lock within its session.
    pid: int  #: The owner's process ID as the kernel reports it, or 0 for a remote client.
    #: The ``name`` with which the owner connected. A remote client's reads ``KEY@ADDRESS/NAME,claimed-pid=N``.
    #: The node has verified only the key and the address.
    program: str
    mode: Mode | None  #: The granted mode, or ``None`` if the lock has not been granted.
    asked: Mode | None  #: The mode that the lock is waiting for, or ``None`` if it is not waiting.
    fence: int  #: The fencing token of the grant.
    #: When the lock was requested, in microseconds on the clock of the queried node, or 0 if that is unknown.
    since_us: int
    #: Whether the lock is an orphan, whose session has closed. An orphan can be adopted or purged.
    orphan: bool = False
    together: tuple[bytes, ...] = ()  #: The names in the multi-lock to which this lock belongs, if any.
    cached: bool = False  #: Whether the client may retain the lock, unused, until another client requests it.
    kept: bool = False  #: Whether this is a kept lock, which outlives its session. See ``docs/restarts.md``.
    #: Whether this is a kept lock that is waiting for its program to reconnect. If so, ``node`` is 0.
    parked: bool = False
    #: For a registration, its id and data as JSON. For a shard, the id of its worker. Otherwise empty. If the
    #: labels of one name exceed a megabyte, the youngest registrations have only their id here.
    label: str = ""

    _keys: ClassVar[Mapping[str, str]] = {"handle": "h", "program": "name"}

    @classmethod
    def _from_row(cls, row: Mapping[str, Any], waits: bool = False) -> Holder:
        """Make one from an element of a queue in the reply to ``ls`` or ``show``; ``waits``: not of the holders."""
        return cls._read(row if waits else {**row, "asked": None})

    @property
    def pinned(self) -> bool:
        """Whether this is the ``NL`` lock that keeps a job record, counter or tooz group. It has no node."""
        return self.node == 0 and self.mode is Mode.NL and not self.kept and not self.anchor

    @property
    def anchor(self) -> bool:
        """Whether this is the ``NL`` lock that the cluster keeps on a semaphore while it is in use."""
        return (self.node, self.session) == (0, ANCHOR_SESSION)

    def __str__(self) -> str:
        return self.text()

    def text(self, nodes: Mapping[int, str] = NO_NAMES) -> str:
        """Return a short human-readable description of the lock.

        Args:
            nodes: Node names, keyed by node ID. Nodes that are not listed are shown by ID.
        """
        wanted = f":{self.asked.name}" if self.asked is not None else ""
        if self.pinned or self.anchor:
            return "pinned" if self.pinned else "anchor"
        if self.parked:
            return f"parked/{self.pid or '?'}"
        process = self.pid or f"#{self.session}"  # a session number must not look like a process ID
        return f"{nodes.get(self.node, self.node)}/{process}{wanted}{self._remark()}"

    def _who_with(self, nodes: Mapping[int, str]) -> str:
        """Describe its process for a message. ``nodes`` has the names of nodes by their ids."""
        if self.pinned or self.anchor:
            return PIN_TEXT if self.pinned else ANCHOR_TEXT
        if self.parked:
            return f"{process_text(self.pid, as_word(self.program or '?'))} (disconnected; its lock is kept)"
        return "an orphan of " * self.orphan + process_at(self.pid, self.program, nodes.get(self.node, self.node))

    def _remark(self) -> str:
        others = len(self.together) - 1
        if others > 0:
            return f"(with {others} {'other' if others == 1 else 'others'})"
        return "(orphan)" if self.orphan else "(cached)" if self.cached else "(kept)" if self.kept else ""


@frozen_row
class LockInfo(Row):
    """The state of one name, with its holders and its waiters in the order in which they are served.

    The queues (``holders``, ``converting`` and ``waiters``) are ``None`` if the node that owns the name could not
    be queried.
    """

    name: bytes  #: The lock name.
    #: Where the queues are stored. ``"shared"`` is a replicated name, whose queues are on all nodes. ``"private"``
    #: means that only the node ``owner`` has them. ``"handover"`` means that the owner is about to send them to all
    #: nodes.
    state: str
    owner: int | None  #: The ID of the node that owns the name, if any.
    mode: Mode | None  #: The highest mode that is held, or ``None`` if there is none or it is unknown.
    holders: tuple[Holder, ...] | None  #: The granted locks that are not waiting for a conversion.
    converting: tuple[Holder, ...] | None  #: The granted locks that are waiting for a conversion.
    waiters: tuple[Holder, ...] | None  #: The new requests that are waiting.
    fence: int | None  #: The highest fencing token among the locks, or ``None`` if it is unknown.
    value_valid: bool | None  #: Whether the value block is valid, or ``None`` if that is unknown.
    value: bytes | None = None  #: The value block as it was last written, or ``None`` if it was not reported.

    @classmethod
    def _from_row(cls, row: Mapping[str, Any]) -> LockInfo:
        """Make one from the node's reply to ``show``, or from a row of ``ls``."""
        if not (row.get("converting") or row.get("waiters")):
            return cls._read(row)
        queues = {key: row[key] for key in ("converting", "waiters") if row.get(key)}
        waiting = {key: [Holder._from_row(one, waits=True) for one in queue] for key, queue in queues.items()}
        return cls._read({**row, **waiting})

    def blockers(self, node: int, session: int, handle: int) -> tuple[Holder, ...]:
        """Return the locks and requests that block one waiting lock.

        Args:
            node: The ID of the waiting lock's node.
            session: The number of its session.
            handle: Its ID within that session.

        Returns:
            The locks held in an incompatible mode, followed by the requests that are ahead in the queue. The tuple
            is empty if the lock is not waiting, or if the queues are unknown.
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


class ShortRow(tuple[Any, ...]):
    """The usual name in a long list: it is private, and has one ordinary lock and an empty, valid value block.

    The fields are the name, and the lock's handle, fence, ``since_us``, node, session, mode, pid and program.
    """

    __slots__ = ()

    HOLDER = slice(4, None)  #: the fields that many locks have in common
    value = b""
    name, fence = property(itemgetter(0)), property(itemgetter(2))


def whole(row: LockInfo | ShortRow) -> LockInfo:
    """Return what the node's complete row would have given."""
    if isinstance(row, LockInfo):
        return row
    name, handle, fence, since_us, node, session, number, pid, program = row
    mode = Mode(number)
    holder = Holder(node, session, handle, pid, program, mode, None, fence, since_us)
    return LockInfo(name, "private", node, mode, (holder,), (), (), fence, True, b"")


class LockReport:
    """What has become of one request for a lock. It is passed to the callbacks of :meth:`dlm.Client.on_report`."""

    def __init__(self, kind: str, space: str, name: bytes) -> None:
        #: ``"lock"``, ``"multi-lock"``, ``"permit"``, ``"term"`` or ``"job"``.
        self.kind: str = kind
        self.space: str = space  #: The name of the lockspace.
        #: The name of the lock, semaphore, election or job, as text. A multi-lock's names are joined by ``" + "``.
        self.name: str = name_text(name)
        #: After a grant, ``"released"`` or ``"lost"``. Otherwise ``"timeout"``, ``"busy"`` if a call that does not
        #: wait found the lock taken, ``"cancelled"``, or ``"error"``. It does not say whether the work succeeded.
        self.outcome: str = ""
        #: The ``reason`` of the :exc:`~dlm.LockLost` or :exc:`~dlm.LockTimeout`, the class name of any other
        #: exception, or an empty string.
        self.reason: str = ""
        self.wait_s: float = 0.0  #: The seconds from the call until the grant or the failure.
        #: The seconds from the grant until the release, or until the library noticed the loss. ``None`` if the lock
        #: was not granted.
        self.hold_s: float | None = None

    def __repr__(self) -> str:
        return f"<dlm.LockReport {' '.join(f'{key}={value!r}' for key, value in vars(self).items())}>"
