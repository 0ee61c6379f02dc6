"""What grants wait for after a node failure: node fencing, recovery by an application, or a delay.

The locks of a dead node are dropped by ``Table.removing_members`` in ``table.py``.

A *failure* is a membership that ended without a goodbye, for one lockspace whose options demand something first:
that the node is fenced, that an application has recovered, or a delay. It *affects* the names in which the node
held a lock, and those of which it was master. The table itself never waits. A lock on an affected name is granted
as any other, but its client gets no answer (``dlm.node.locks.deferred_replies``) until ordered CLEARED messages
have removed all that the failure needs.

In such lockspaces a grant is answered only when all members have it (``Options.settles``). So there is no grant
that only the failed node knew, and the table knows every affected name.

Two cases affect more than single names:

* Under a policy that lets two parts of a cluster act at once (``two_node``, ``none``) a failure affects every name
  of every lockspace (``EVERYWHERE``) until the other part is fenced: it may have granted anything.
* If a table begins empty, nobody knows which locks were held before. Configured nodes that are absent then may
  still hold locks, on a host that hangs. Under those policies, and in each lockspace with fencing,
  they count as failed (with incarnation 0), and every name is affected. In each lockspace with recovery all
  configured nodes do, because a holder at any of them may have left its work half done.

Failures are part of the replicated state, except ``since``, ``recently_lost`` and ``to_free``.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, MutableMapping, Sequence
from typing import Any

from dlm.protocol.modes import NL
from dlm.table.effects import FailureResolved, FailureStarted
from dlm.table.lockspace_options import DELAY, FENCING, RECOVERY, words
from dlm.table.lockspaces import Space, Spaces
from dlm.table.members import Membership
from dlm.table.messages import prefix_of
from dlm.table.names.directory import DirectoryEntry, Placement
from dlm.table.names.sharded import MAX_PLAIN, ShardedDict, sharded
from vsync.types.views import Member

EVERYWHERE = "*"  #: all lockspaces
_EVERYWHERE = prefix_of(EVERYWHERE)


class Failure:
    """One failed membership, for one lockspace."""

    __slots__ = ("incarnation", "keys", "needs", "node", "position", "since", "space")

    def __init__(self, space: str, node: int, incarnation: int, position: int, needs: int, since: int) -> None:
        self.space = space
        self.node = node
        self.incarnation = incarnation
        self.position = position  #: of the view that ended the membership
        self.needs = needs  #: FENCING, RECOVERY, DELAY: what still has to happen
        self.since = since  #: local time when this node learnt of it; not replicated
        self.keys: ShardedDict[bytes, None] = ShardedDict()  #: the affected names, unless it ``affects_all``

    @property
    def member(self) -> Member:
        """The node and its incarnation."""
        return Member(self.node, self.incarnation)

    @property
    def name(self) -> tuple[str, int, int, int]:
        """What identifies this failure."""
        return self.space, self.node, self.incarnation, self.position

    @property
    def affects_all(self) -> bool:
        """True if every name of its lockspace, or of all, is affected."""
        return self.space == EVERYWHERE or not self.incarnation

    @property
    def affects_any(self) -> bool:
        """True if a name is known to be affected; deferred changes may reveal more."""
        return bool(self.keys) or self.affects_all

    @property
    def needs_fencing(self) -> bool:
        """True if its node has to be fenced."""
        return bool(self.needs & FENCING) and self.affects_any

    def row(self, now: int) -> dict[str, Any]:
        """Return the failure for people and programs."""
        return {
            "space": self.space,
            "node": self.node,
            "incarnation": self.incarnation,
            "position": self.position,
            "needs": words(self.needs),
            "names": None if self.affects_all else len(self.keys),
            "since_us": now - self.since,
        }


LostMembers = Mapping[int, Mapping[bytes, Failure | None]]  #: by node, then by prefix of the lockspace


class Failures:
    """All failures that still need something."""

    def __init__(self) -> None:
        self.all: list[Failure] = []  #: in the order of their positions
        #: Those that affect every name of a lockspace or of all, by the prefix of the lockspace or of EVERYWHERE.
        self._whole: dict[bytes, list[Failure]] = {}
        self.absent_at_start: dict[int, None] = {}  #: nodes that were absent when the table began, and still are
        self.attempts: dict[Member, Any] = {}  #: what was done to fence failed members (``dlm.table.node_fencing``)
        #: Names that failed members used, in lockspaces that settle: they wait for leases. Not replicated.
        self.recently_lost: MutableMapping[bytes, None] = {}
        self.to_free: list[dict[bytes, None]] = []  #: shards that are no longer needed; the node frees one a turn
        self._lost: LostMembers = {}

    def __bool__(self) -> bool:
        return bool(self.all)

    # -- questions

    def blocking(self, key: bytes) -> list[Failure]:
        """Return the failures that keep grants of this name from being answered."""
        named = [each for each in self.all if key in each.keys]
        if not self._whole:
            return named
        return [*named, *self._whole.get(key[: key.index(0) + 1], ()), *self._whole.get(_EVERYWHERE, ())]

    def affects(self, key: bytes) -> bool:
        """True if a failure keeps grants of this name from being answered."""
        return bool(self.blocking(key))

    def needs_fencing(self, member: Member) -> bool:
        """True if the member has to be fenced should a name be affected: the same at all members."""
        return any(each.member == member and each.needs & FENCING for each in self.all)

    def keep(self, space: str) -> bool:
        """True if a name of this lockspace waits for fencing or recovery, which a release would cancel."""
        own = (each for each in self.all if each.space == space)
        return any(each.needs & (FENCING | RECOVERY) and each.affects_any for each in own)

    def unfenced(self) -> list[Member]:
        """Return the members that have to be fenced, sorted, as far as this node has looked at names."""
        return sorted({each.member for each in self.all if each.needs_fencing})

    def rows(self, now: int) -> list[dict[str, Any]]:
        """Return all failures that affect a name, for status."""
        return [each.row(now) for each in self.all if each.affects_any]

    # -- what happens

    def begin(
        self, spaces: Spaces, members: Iterable[Membership], position: int, now: int, split: bool
    ) -> list[FailureStarted]:
        """Members have failed at a view. The names that they used are noted later, when each is cleaned up
        (``take_lost``, ``note_affected``).

        ``split``: another part of the cluster may act.
        """
        begun: list[Failure] = []
        endings: dict[int, dict[bytes, Failure | None]] = {}
        wanting = [space for space in spaces if space.options.settles]
        for member in sorted(members, key=lambda each: each.node):
            ending: dict[bytes, Failure | None] = {}
            for space in wanting:
                needs = space.options.needs
                failure = (
                    Failure(space.name, member.node, member.incarnation, position, needs, now) if needs else None
                )
                ending[space.prefix] = failure
                if failure is not None:
                    begun.append(failure)
            if ending:
                endings[member.node] = ending
            if split:
                begun.append(Failure(EVERYWHERE, member.node, member.incarnation, position, FENCING, now))
        self._add(begun)
        self._lost = endings
        return [FailureStarted(tuple(begun))] if begun else []

    def started_without(self, spaces: Spaces, nodes: Iterable[int], position: int, now: int, split: bool) -> None:
        """The table begins empty, and these nodes are absent. ``split``: they may act elsewhere."""
        self.absent_at_start = dict.fromkeys(sorted(nodes))
        if split:
            self._add([Failure(EVERYWHERE, node, 0, position, FENCING, now) for node in self.absent_at_start])
        for space in spaces:
            self.lockspace_created(space, position, now)

    def table_lost(self, spaces: Spaces, nodes: Sequence[int], position: int, now: int) -> None:
        """After ``started_without``: there was an earlier table, in a cluster of these nodes."""
        for space in [space for space in spaces if space.options.recovery]:
            fenced = {each.node: each for each in self._whole.get(space.prefix, ())}
            for failure in fenced.values():
                failure.needs |= RECOVERY
            self._add(Failure(space.name, node, 0, position, RECOVERY, now) for node in nodes if node not in fenced)

    def lockspace_created(self, space: Space, position: int, now: int) -> list[FailureStarted]:
        """A lockspace was created, or got fencing. Absent nodes may hold locks in an earlier one of its name."""
        known = {each.node for prefix in (_EVERYWHERE, space.prefix) for each in self._whole.get(prefix, ())}
        nodes = [node for node in self.absent_at_start if node not in known] if space.options.fencing else []
        begun = [Failure(space.name, node, 0, position, FENCING, now) for node in nodes]
        self._add(begun)
        return [FailureStarted(tuple(begun))] if begun else []

    def take_lost(self) -> LostMembers:
        """Return the members that failed at the last ``begin``, for ``note_affected``. Call it once."""
        ending, self._lost = self._lost, {}
        return ending

    def note_affected(self, key: bytes, entry: DirectoryEntry, lost: LostMembers) -> None:
        """Note what failed members had in this name, before their locks there are dropped.

        NL excludes nobody, and a waiting request holds nothing.
        """
        prefix = key[: key.index(0) + 1]
        for node, ending in sorted(lost.items()):
            if prefix not in ending:
                continue
            resource = entry.resource
            if entry.placement is Placement.SHARED and resource is not None:
                had = any(lock.mode > NL for who, lock in resource.locks.items() if who[0] == node)
            else:
                had = entry.owner == node
            if had:
                self.recently_lost[key] = None
                if len(self.recently_lost) > MAX_PLAIN:
                    self.recently_lost = sharded(self.recently_lost)
                failure = ending[prefix]
                if failure is not None:
                    failure.keys[key] = None

    def forget_lost(self) -> None:
        """The grace period is over: no name is recently lost."""
        if isinstance(self.recently_lost, ShardedDict):
            self.to_free += self.recently_lost.shards
        self.recently_lost = {}

    def returned(self, node: int, incarnation: int) -> FailureResolved | None:
        """The node is back as a new member and has ended its old locks itself: it need not be fenced."""
        return self.clear(node, incarnation, EVERYWHERE, FENCING, "it is back")

    def withdraw(self, member: Member, position: int) -> FailureResolved | None:
        """The node is back, and the membership that the view at ``position`` ended had stopped gracefully (M20)."""
        found = [each for each in self.all if (each.node, each.position) == (member.node, position)]
        bits = FENCING | RECOVERY | DELAY
        return self._less(found, bits, FailureResolved(*member, EVERYWHERE, bits, "it had stopped gracefully"))

    def clear(
        self, node: int, incarnation: int, space: str, bits: int, who: str, upto: int | None = None
    ) -> FailureResolved | None:
        """Something that failures of a node needed has happened, in one lockspace or ``EVERYWHERE``; with ``upto``
        only for failures up to this position. Return ``None`` if no failure needed it.
        """
        if space == EVERYWHERE and bits & FENCING:
            self.absent_at_start.pop(node, None)
        found = [
            each
            for each in self.all
            if each.node == node
            and each.incarnation <= incarnation
            and space in (EVERYWHERE, each.space)
            and each.needs & bits
            and (upto is None or each.position <= upto)
        ]
        return self._less(found, bits, FailureResolved(node, incarnation, space, bits, who))

    def relax(self, space: str, needs: int) -> FailureResolved | None:
        """The options of a lockspace have changed: its failures need only what the new ones demand."""
        found = [each for each in self.all if each.space == space and each.needs & ~needs]
        return self._less(found, ~needs, FailureResolved(0, 0, space, 0, "its options were changed"))

    def _less(self, found: Sequence[Failure], bits: int, freed: FailureResolved) -> FailureResolved | None:
        for failure in found:
            failure.needs &= ~bits
            if not failure.needs:
                self._remove(failure)
        for member in [member for member in self.attempts if not self.needs_fencing(member)]:
            del self.attempts[member]
        return freed if found else None

    def _add(self, failures: Iterable[Failure]) -> None:
        for failure in failures:
            self.all.append(failure)
            if failure.affects_all:
                self._whole.setdefault(prefix_of(failure.space), []).append(failure)

    def _remove(self, failure: Failure) -> None:
        self.all.remove(failure)
        self.to_free += failure.keys.shards[1:]  # not emptied: a state copy may still read them
        if failure.affects_all:
            left = self._whole[prefix_of(failure.space)]
            left.remove(failure)
            if not left:
                del self._whole[prefix_of(failure.space)]

    # -- snapshots and checks

    def mark(self) -> tuple[Any, ...]:
        """Return the replicated part without names and attempts."""
        return tuple((*each.name, each.needs) for each in self.all), tuple(self.absent_at_start)

    def encode(self) -> tuple[Any, ...]:
        """Return the replicated part without names, as a msgpack-able tuple."""
        tries = tuple((*member, tuple(self.attempts[member])) for member in sorted(self.attempts))
        return *self.mark(), tries

    @classmethod
    def decode(cls, data: tuple[Any, ...], now: int) -> Failures:
        """The inverse of ``encode``."""
        self = cls()
        rows, unseen, tries = data
        self.absent_at_start = dict.fromkeys(unseen)
        for space, node, incarnation, position, needs in rows:
            self._add([Failure(space, node, incarnation, position, needs, now)])
        self.attempts = {Member(node, incarnation): row for node, incarnation, row in tries}
        return self

    def add_affected(self, row: tuple[Any, ...]) -> tuple[Any, ...]:
        """Add a row of ``affected_names``. Return it as it is now known."""
        *name, key = row
        failure = next(each for each in self.all if each.name == tuple(name))
        failure.keys[key] = None
        return *failure.name, key

    def invariants(self) -> None:
        """Assert what must hold after every event. For tests."""
        assert all(each.needs for each in self.all), "a failure needs nothing and is still there"
        whole = sorted(each.name for found in self._whole.values() for each in found)
        assert whole == sorted(each.name for each in self.all if each.affects_all)
        for each in self.all:
            for key in each.keys:
                assert key.startswith(prefix_of(each.space)), f"{key!r} is not in lockspace {each.space!r}"


def affected_names(failures: Iterable[Failure]) -> Iterator[tuple[str, int, int, int, bytes]]:
    """Return the affected names, each with the name of the failure."""
    for failure in failures:
        for key in failure.keys.walk():
            yield *failure.name, key
