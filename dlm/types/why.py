"""Why a name is not free: a tree of requests that wait, and of the locks they wait for."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

from dlm.types.locks import Mode
from dlm.types.names import HIDDEN, NO_NAMES, name_text
from dlm.types.rows import WHOLE_ROW, Row
from vsync.helpers.text import as_word

__all__ = ["Blocker", "Party", "Wait", "Why", "Withheld"]


@dataclass(frozen=True, slots=True)
class Party(Row):
    """One lock on ``name``, held or requested, and whose it is.

    ``mode`` is what it holds, ``asked`` what it waits for; each is ``None`` if there is none. ``held_s``: seconds
    since it was granted, ``None`` if this node does not know. ``xid`` is its transaction, or 0.
    """

    name: bytes
    space: str
    node: int
    session: int
    handle: int
    pid: int
    program: str
    xid: int
    mode: Mode | None
    asked: Mode | None
    fence: int
    held_s: float | None
    orphan: bool

    _keys: ClassVar[Mapping[str, str]] = {"handle": "h", "held_s": "held_us"}

    @property
    def who(self) -> str:
        """Its owner, for people."""
        return self.who_with(NO_NAMES)

    def who_with(self, nodes: Mapping[int, str]) -> str:
        """The same with the names of nodes, which ``nodes`` has by their ids."""
        is_pin = self.mode is Mode.NL and not self.node and not self.fence
        if is_pin:
            return "the pin of a periodic job"
        node = nodes.get(self.node, self.node)
        xid = f", transaction {self.xid}" if self.xid else ""
        orphan = ", an orphan" if self.orphan else ""
        where = " with a parked lock" if self.fence and not self.node else f" of node {node}"
        return f"process {self.pid or '?'} ({as_word(self.program or '?')}){where}{xid}{orphan}"


@dataclass(frozen=True, slots=True)
class Blocker(Row):
    """A lock that a request waits for: it ``holds`` an incompatible mode, or its own request is ``ahead``.

    ``then``: what its owner waits for in turn, empty if it can go on.
    """

    how: str
    party: Party
    then: tuple[Wait, ...]

    _keys: ClassVar[Mapping[str, str]] = {"party": WHOLE_ROW}

    def lines(self, indent: int) -> Iterator[str]:
        """For people."""
        return _Tree(NO_NAMES).blocker(self, indent)


@dataclass(frozen=True, slots=True)
class Wait(Row):
    """A request that waits, and the locks it waits for.

    ``others``: how many more it waits for than ``by`` has. ``again``: the tree explains it elsewhere; that is so in
    a cycle, and where two ways lead to one request. ``together``: the names of its multi-lock.
    """

    party: Party
    waited_s: float
    by: tuple[Blocker, ...]
    others: int
    again: bool
    together: tuple[bytes, ...]

    _keys: ClassVar[Mapping[str, str]] = {"party": WHOLE_ROW, "waited_s": "waited_us"}

    @property
    def hidden(self) -> bool:
        """True if it waits in a lockspace that the caller may not open. Then all fields are empty."""
        return not self.party.name

    def lines(self, indent: int = 0) -> Iterator[str]:
        """For people."""
        return _Tree(NO_NAMES).wait(self, indent)


@dataclass(frozen=True, slots=True)
class Withheld(Row):
    """A reason for which the node defers replies, ``since_s`` seconds ago and for ``left_s`` more (``None``:
    unknown).

    ``reason``: ``quorum``, ``catch-up``, ``transfer``, ``lease``, ``leaving``, ``draining``, ``horizon``,
    ``fencing`` (STONITH), ``recovery``, ``delay`` or ``stable``; see docs/troubleshooting.md. ``text`` says it
    in a sentence, ``remedy`` says what to do. ``nodes`` are the nodes concerned, ``space`` the lockspace
    (``None``: more than one).
    """

    reason: str
    text: str
    remedy: str
    since_s: float | None
    left_s: float | None
    nodes: tuple[int, ...]
    space: str | None

    _keys: ClassVar[Mapping[str, str]] = {"reason": "for", "since_s": "since_us", "left_s": "until_us"}

    def to_json(self) -> dict[str, Any]:
        """Return the same as plain data, for JSON."""
        return {"for": self.reason, **{key: value for key, value in Row.to_json(self).items() if key != "reason"}}

    def lines(self) -> Iterator[str]:
        """For people."""
        yield self.text
        yield f"  {self.remedy}"


@dataclass(frozen=True, slots=True)
class Why(Row):
    """Everything that a node knows about who waits for a name, and for what. ``print`` it to read it.

    ``known``: this node knows the queues of the name. ``held``: the locks on it. ``waits``: the first requests that
    wait for it, ``others``: how many more do. ``withheld``: for what reasons the node defers replies; ``untold``:
    how many replies about this name it defers.
    """

    name: bytes
    space: str
    position: int
    state: str
    owner: int | None
    known: bool
    held: tuple[Party, ...]
    waits: tuple[Wait, ...]
    others: int
    untold: int
    withheld: tuple[Withheld, ...]

    @classmethod
    def from_answer(cls, row: Mapping[str, Any]) -> Why:
        """Make one from the node's reply to ``why``."""
        return cls.read(row)

    def lines(self, nodes: Mapping[int, str] = NO_NAMES) -> Iterator[str]:
        """For people. ``nodes`` has the names of nodes by their ids."""
        tree = _Tree(nodes)
        yield from (line for each in self.withheld for line in each.lines())
        if self.untold:
            waits = "reply about this name waits" if self.untold == 1 else "replies about this name wait"
            yield f"{self.untold} {waits} for that"
        name = as_word(name_text(self.name))
        if not self.known:
            yield f"only node {nodes.get(self.owner or 0, self.owner)} knows the queues of {name}: ask there"
        elif not self.waits:
            yield f"nobody waits for {name}"
            yield from (line for one in self.held for line in tree.blocker(Blocker("holds", one, ()), 1))
        for wait in self.waits:
            yield from tree.wait(wait, 0)
        if self.others:
            yield f"and {self.others} more wait"

    def __str__(self) -> str:
        return "\n".join(self.lines())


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
        # Further down a holder is named again: it shows where a chain leads.
        new = [each for each in wait.by if not self._listed(each) or (indent and each.how == "holds")]
        what = party.asked.name if party.asked is not None else "?"
        held = f", holding {party.mode.name}" if party.mode is not None else ""
        rest = f" together with {len(wait.together) - 1} more" if len(wait.together) > 1 else ""
        name = as_word(name_text(party.name))
        says = f"{party.who_with(self._nodes)} waits for {what} on {name}{rest}{held}, {wait.waited_s:.1f} s"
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

    def blocker(self, blocker: Blocker, indent: int) -> Iterator[str]:
        """Yield the line of a lock that is in the way, and below it what its owner waits for."""
        party, who = blocker.party, blocker.party.who_with(self._nodes)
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
