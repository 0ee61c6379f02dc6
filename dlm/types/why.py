"""Why a name is not free: a tree of requests that wait, and of the locks they wait for."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, ClassVar

from dlm.types.locks import ANCHOR_TEXT, PIN_TEXT, Mode
from dlm.types.names import HIDDEN, NO_NAMES, name_text
from dlm.types.recipe_names import ANCHOR_SESSION
from dlm.types.rows import WHOLE_ROW, Row, frozen_row
from vsync.helpers.text import as_word, process_at, process_text


@frozen_row
class Party(Row):
    """One held or requested lock in a :class:`~dlm.Why` report, and its owner."""

    name: bytes  #: The lock name.
    space: str  #: The lockspace of the name.
    node: int  #: The ID of the owner's node.
    session: int  #: The number of the owner's session on that node.
    handle: int  #: The ID of the lock within its session.
    pid: int  #: The owner's process ID.
    program: str  #: The ``name`` with which the owner connected.
    xid: int  #: The ID of the lock's transaction, or 0 if it has none.
    mode: Mode | None  #: The granted mode, or ``None`` if the lock has not been granted.
    asked: Mode | None  #: The mode that the lock is waiting for, or ``None`` if it is not waiting.
    fence: int  #: The fencing token of the grant.
    held_s: float | None  #: The seconds since the lock was granted, or ``None`` if the queried node does not know.
    orphan: bool  #: Whether the lock is an orphan, whose session has closed. An orphan can be adopted or purged.

    _keys: ClassVar[Mapping[str, str]] = {"handle": "h", "held_s": "held_us"}

    @property
    def who(self) -> str:
        """A human-readable description of the lock's owner."""
        return self._who_with(NO_NAMES)

    def _who_with(self, nodes: Mapping[int, str]) -> str:
        """The same with the names of nodes, which ``nodes`` has by their ids."""
        is_pin = self.mode is Mode.NL and not self.node and not self.fence
        if is_pin:
            return ANCHOR_TEXT if self.session == ANCHOR_SESSION else PIN_TEXT
        xid = f", transaction {self.xid}" if self.xid else ""
        orphan = ", an orphan" if self.orphan else ""
        if self.fence and not self.node:
            return f"{process_text(self.pid, as_word(self.program or '?'))} with a parked lock{xid}{orphan}"
        return f"{process_at(self.pid, self.program, nodes.get(self.node, self.node))}{xid}{orphan}"


@frozen_row
class Blocker(Row):
    """A lock or an earlier request that blocks a waiting request in a :class:`~dlm.Why` report."""

    how: str  #: ``"holds"`` if the blocker holds an incompatible mode, or ``"ahead"`` if it is ahead in the queue.
    party: Party  #: The blocking lock and its owner.
    then: tuple[Wait, ...]  #: What that owner is waiting for in turn. Empty if the owner is not waiting.

    _keys: ClassVar[Mapping[str, str]] = {"party": WHOLE_ROW}


@frozen_row
class Wait(Row):
    """A waiting request in a :class:`~dlm.Why` report, with the locks that block it."""

    party: Party  #: The request and its owner.
    waited_s: float  #: For how many seconds the request has been waiting.
    by: tuple[Blocker, ...]  #: The locks and requests that block this request.
    others: int  #: How many further blockers are omitted from ``by``.
    #: Whether the report explains this request elsewhere. That happens in a cycle, and when two paths lead to the
    #: same request.
    again: bool
    together: tuple[bytes, ...]  #: The names in the multi-lock to which the request belongs, if any.
    semaphore: bytes | None = None  #: The name of the semaphore, if the request waits for a permit.
    #: Holders of that semaphore's permits. In this case, ``by`` lists only the semaphore's internal locks.
    permit_holders: tuple[Blocker, ...] = ()
    shards: bytes | None = None  #: The name of the shards, if the permit is one of them.

    _keys: ClassVar[Mapping[str, str]] = {"party": WHOLE_ROW, "waited_s": "waited_us"}

    @property
    def hidden(self) -> bool:
        """Whether the request is in a lockspace that the caller may not open. If so, all fields are empty."""
        return not self.party.name


@frozen_row
class Withheld(Row):
    """A condition that makes a node defer its replies. See ``docs/reference/codes.md``."""

    #: One of ``quorum``, ``catch-up``, ``transfer``, ``lease``, ``leaving``, ``draining``, ``horizon``, ``fencing``
    #: (STONITH), ``recovery``, ``delay`` and ``stable``.
    reason: str
    text: str  #: A sentence that describes the condition.
    remedy: str  #: What to do about the condition.
    since_s: float | None  #: For how many seconds the condition has lasted, or ``None`` if that is unknown.
    left_s: float | None  #: How many more seconds the condition will last, or ``None`` if that is unknown.
    nodes: tuple[int, ...]  #: The IDs of the nodes involved.
    space: str | None  #: The affected lockspace, or ``None`` if more than one is affected.

    _keys: ClassVar[Mapping[str, str]] = {"reason": "for", "since_s": "since_us", "left_s": "until_us"}

    def to_json(self) -> dict[str, Any]:
        """Return this record as a JSON-serializable dictionary, with ``reason`` under the key ``"for"``."""
        return {"for": self.reason, **{key: value for key, value in Row.to_json(self).items() if key != "reason"}}

    def _lines(self) -> Iterator[str]:
        """For people."""
        yield self.text
        yield f"  {self.remedy}"


@frozen_row
class Why(Row):
    """A node's report on who is waiting for a name and why, returned by :meth:`dlm.Client.why`.

    Print the object to get a readable explanation.
    """

    name: bytes  #: The lock name.
    space: str  #: The lockspace of the name.
    position: int  #: The position of the lock table in the cluster-wide order at the time of the report.
    state: str  #: ``"free"``, or one of the states described in :attr:`dlm.LockInfo.state`.
    owner: int | None  #: The ID of the node that owns the name, if any.
    known: bool  #: Whether the queried node knows the queues of the name. If not, query the node ``owner``.
    held: tuple[Party, ...]  #: The locks that are held on the name.
    waits: tuple[Wait, ...]  #: The first requests that are waiting for the name.
    others: int  #: How many further waiting requests are omitted from ``waits``.
    untold: int  #: How many replies about this name the node is deferring.
    withheld: tuple[Withheld, ...]  #: The reasons for which the node is deferring replies.

    @classmethod
    def _from_answer(cls, row: Mapping[str, Any]) -> Why:
        """Make one from the node's reply to ``why``."""
        return cls._read(row)

    def lines(self, nodes: Mapping[int, str] = NO_NAMES) -> Iterator[str]:
        """Yield the report as lines of human-readable text.

        Args:
            nodes: Node names, keyed by node ID. Nodes that are not listed are shown by ID.
        """
        tree = _Tree(nodes)
        yield from (line for each in self.withheld for line in each._lines())
        if self.untold:
            waits = "reply about this name is" if self.untold == 1 else "replies about this name are"
            yield f"{self.untold} {waits} delayed for this reason"
        name = as_word(name_text(self.name))
        if not self.known:
            yield f"only node {nodes.get(self.owner or 0, self.owner)} knows the queues of {name}: query that node"
        elif not self.waits:
            yield f"nobody waits for {name}"
            yield from (line for one in self.held for line in tree.blocker(Blocker("holds", one, ()), 1))
        for wait in self.waits:
            yield from tree.wait(wait, 0)
        if self.others:
            yield f"and {self.others} more waiting"

    def __str__(self) -> str:
        return "\n".join(self.lines())


def holders_text(why: Why, nodes: Mapping[int, str] = NO_NAMES) -> str:
    """Name the first holder of a lock or of a semaphore, and count the others. Empty if there is none."""
    permits = [(each.party, _unit(wait)) for wait in why.waits[:1] for each in wait.permit_holders]
    held = [f"{one._who_with(nodes)} holds a {unit}" for one, unit in permits] or [
        f"{one._who_with(nodes)} holds {one.mode.name}" for one in why.held if one.mode not in (None, Mode.NL)
    ]
    return f"{held[0]}, and {len(held) - 1} more" if len(held) > 1 else "".join(held)


def _unit(wait: Wait) -> str:
    return "permit" if wait.shards is None else "shard"


class _Tree:
    """The lines of one explanation. Each request of a queue waits for all before it, so these are only counted."""

    def __init__(self, nodes: Mapping[int, str]) -> None:
        self._nodes = nodes
        self._waits: set[tuple[object, ...]] = set()  #: the locks that have a line as a request that waits
        self._blockers: set[tuple[object, ...]] = set()  #: those that have one as what is in the way

    def wait(self, wait: Wait, indent: int) -> Iterator[str]:
        """Yield the line of a request, and below it what is new of the locks that it waits for."""
        if wait.hidden:
            yield "  " * indent + f"it waits {HIDDEN}"
            return
        party = wait.party
        self._waits.add(_lock(party))
        if wait.semaphore is not None:
            yield from self._wait_for_permit(wait, wait.semaphore, indent)
            return
        # Further down a holder is named again: it shows where a chain leads.
        new = [each for each in wait.by if not self._listed(each) or (indent and each.how == "holds")]
        what = party.asked.name if party.asked is not None else "?"
        held = f", holding {party.mode.name}" if party.mode is not None else ""
        rest = f" together with {len(wait.together) - 1} more" if len(wait.together) > 1 else ""
        name = as_word(name_text(party.name))
        says = f"{party._who_with(self._nodes)} waits for {what} on {name}{rest}{held}, {wait.waited_s:.1f} s"
        if wait.again:
            says += " (see above)"
        if above := len(wait.by) - len(new):
            says += f", behind {above} listed above"
        if wait.others and not new:
            says += f" and {wait.others} more"
        yield "  " * indent + says
        for blocker in new:
            yield from self.blocker(blocker, indent + 1)
        if wait.others and new:
            yield "  " * (indent + 1) + f"and {wait.others} more"

    def _wait_for_permit(self, wait: Wait, semaphore: bytes, indent: int) -> Iterator[str]:
        who, name = wait.party._who_with(self._nodes), as_word(name_text(wait.shards or semaphore))
        wanted = "a permit of the semaphore" if wait.shards is None else "a shard of"
        yield "  " * indent + f"{who} waits for {wanted} {name}, {wait.waited_s:.1f} s"
        for holder in (each.party for each in wait.permit_holders):
            if indent or _lock(holder) not in self._blockers:
                self._blockers.add(_lock(holder))
                yield "  " * (indent + 1) + f"{holder._who_with(self._nodes)} holds a {_unit(wait)}"

    def blocker(self, blocker: Blocker, indent: int) -> Iterator[str]:
        """Yield the line of a lock that is in the way, and below it what its owner waits for."""
        party, who = blocker.party, blocker.party._who_with(self._nodes)
        self._blockers.add(_lock(party))
        if blocker.how == "holds" and party.mode is not None:
            since = "" if party.held_s is None else f" for {party.held_s:.1f} s"
            says = f"{who} holds {party.mode.name}{since} with fence {party.fence}"
        else:
            says = f"{who} is ahead in the queue"
        if not blocker.then and party.asked is None:
            says += ", and waits for nothing"
        yield "  " * indent + says
        for wait in blocker.then:
            yield from self.wait(wait, indent + 1)

    def _listed(self, blocker: Blocker) -> bool:
        """True if the lines so far say all about it."""
        again = _lock(blocker.party) in self._blockers
        if not again and not (blocker.how == "ahead" and _lock(blocker.party) in self._waits):
            return False
        return all(
            again if each.hidden else not each.by and _lock(each.party) in self._waits for each in blocker.then
        )


def _lock(party: Party) -> tuple[object, ...]:
    return party.space, party.name, party.node, party.session, party.handle
