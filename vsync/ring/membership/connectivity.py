"""What to do when not every node receives from every other, as with broken links.

Each JOIN passes on the rows that its sender knows: "this node has received from those". All nodes that have the
same rows come to the same two decisions:

* A node from which *no* other receives is dead or cut off, and can be failed early (``unreachable``).
* Two nodes that do not receive from each other cannot be in one ring. So the candidates are divided into cliques,
  groups in which every node receives from every other: the largest first, and of equal ones that with the lowest
  ids (``clique``). A node keeps to its clique. Without this rule each of the two would fail the other, and a node
  that receives from both would fail both.

The members of a primary ring hold locks. So the first clique can be one that has them, though another is larger.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Set

from vsync.types.views import Member
from vsync.wire.membership_frames import Row

EXACT = 20  #: candidates up to which the largest clique is searched for exactly

Rows = Mapping[Member, Row]


def unreachable(candidates: Iterable[Member], heard: frozenset[Member], rows: Rows) -> set[Member]:
    """Return the candidates from which none of ``heard`` has received."""
    known = set(heard)
    for member in heard:
        if member in rows:
            known |= rows[member][1]
    return set(candidates) - known


def clique(
    me: Member, candidates: Iterable[Member], rows: Rows, together: Set[Member] = frozenset()
) -> set[Member]:
    """Return the clique that ``me`` belongs to. A node without a row receives from none.

    ``together``: a clique that is not divided.
    """
    left = set(candidates) | {me}
    found = largest_clique(left - misfits(together, left - together, rows), rows)
    while me not in found:
        left -= found
        found = largest_clique(left, rows)
    return found


def misfits(ring: Set[Member], outside: Iterable[Member], rows: Rows) -> set[Member]:
    """Return the nodes outside a ring that have a broken path to one of its members."""
    return {other for other in outside if not all(_hears(other, member, rows) for member in ring)}


def _hears(a: Member, b: Member, rows: Rows) -> bool:
    return a in rows and b in rows and b in rows[a][1] and a in rows[b][1]


def largest_clique(candidates: Iterable[Member], rows: Rows) -> set[Member]:
    """Return the largest clique; of equal ones the first in lexical order."""
    members = sorted(candidates)
    neighbours = {a: {b for b in members if a != b and _hears(a, b, rows)} for a in members}
    if len(members) > EXACT:
        return _greedy(members, neighbours)
    best: list[Member] = members[:1]

    def extend(chosen: list[Member], possible: list[Member]) -> None:
        nonlocal best
        if len(chosen) > len(best):
            best = list(chosen)
        for index, member in enumerate(possible):
            if len(chosen) + len(possible) - index <= len(best):
                return
            extend([*chosen, member], [m for m in possible[index + 1 :] if m in neighbours[member]])

    extend([], members)
    return set(best)


def _greedy(members: list[Member], neighbours: Mapping[Member, set[Member]]) -> set[Member]:
    found: set[Member] = set()
    for member in sorted(members, key=lambda m: (-len(neighbours[m]), m)):
        if found <= neighbours[member]:
            found.add(member)
    return found
