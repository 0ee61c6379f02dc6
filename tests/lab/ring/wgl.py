"""Linearizability by search: is there an order of the calls, each inside its time, that a sequential model allows?

The algorithm of Wing and Gong, with Lowe's cache of visited situations (calls placed, state): a depth-first search
that always places one of the calls which may come next. It is exponential in the number of concurrent calls, and in
practice linear in the number of all calls. Registers and dictionaries are judged by it.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

NEVER = sys.maxsize  #: ``returned`` of a call that may take effect at any time from its invocation on
LIMIT = 1_000_000

W = TypeVar("W")
S = TypeVar("S", bound=Hashable)
Placed = tuple[int, int]  #: a set of calls: the first index that it lacks, and a bit for each index from there on


class Undecided(Exception):
    """The search has reached its limit without a result."""


@dataclass(frozen=True, slots=True)
class Call(Generic[W]):
    """``what`` happened at one instant from ``called`` to ``returned``, both included. An ``optional`` call may not
    have happened at all.
    """

    called: int
    returned: int
    what: W
    optional: bool = False


@dataclass(frozen=True, slots=True)
class Found:
    """``order``: a possible order of the calls, as indices. If not ``good``, the longest partial order that was
    found, and ``stuck``, the call that then has no place before its return.
    """

    good: bool
    order: tuple[int, ...]
    stuck: int | None = None


class _Entry:
    """The begin or end of a call, in a linked list by time. The search takes entries out and puts them back."""

    __slots__ = ("after", "before", "index", "partner")

    def __init__(self, index: int) -> None:
        self.index = index
        self.partner: _Entry | None = None  #: the end of this call; ``None`` if this entry is an end
        self.before: _Entry | None = None
        self.after: _Entry | None = None

    def unlink(self) -> None:
        """Take the entry out of the list. It keeps its neighbours."""
        assert self.before is not None
        self.before.after = self.after
        if self.after is not None:
            self.after.before = self.before

    def relink(self) -> None:
        """Put the entry back. Entries must come back in the reverse order."""
        assert self.before is not None
        self.before.after = self
        if self.after is not None:
            self.after.before = self


def linearize(calls: Sequence[Call[W]], start: S, step: Callable[[S, W], S | None], limit: int = LIMIT) -> Found:
    """Search for an order. ``step(state, what)`` returns the next state, ``None`` if ``what`` is not possible then.

    Raises ``Undecided`` after ``limit`` situations.
    """
    head, ends = _linked(calls)
    state = start
    placed: Placed = (0, 0)
    seen: set[tuple[Placed, S]] = set()
    stack: list[tuple[_Entry, Placed, S]] = []
    best: tuple[int, ...] = ()
    stuck: int | None = None
    entry = head.after
    while head.after is not None:
        assert entry is not None
        chosen: _Entry | None = None
        new: S | None = None
        if entry.partner is not None:
            chosen, new = entry, step(state, calls[entry.index].what)
        elif calls[entry.index].optional:
            chosen, new = ends[entry.index], state  # it has not happened
        if chosen is not None and new is not None:
            situation = (_with(placed, chosen.index), new)
            if situation not in seen:
                seen.add(situation)
                if len(seen) > limit:
                    raise Undecided(f"more than {limit} situations of {len(calls)} calls")
                stack.append((chosen, placed, state))
                placed, state = situation
                _lift(chosen)
                entry = head.after
                continue
        if entry.partner is not None:
            entry = entry.after
            continue
        # This call has ended, so it must have been placed before: take back the last choice.
        if stuck is None or len(stack) > len(best):
            best, stuck = tuple(each.index for each, _, _ in stack), entry.index
        if not stack:
            return Found(False, best, stuck)
        last, placed, state = stack.pop()
        _unlift(last)
        entry = last.after
    return Found(True, tuple(each.index for each, _, _ in stack))


def _with(placed: Placed, index: int) -> Placed:
    """Add a call to the set. The set stays small however long the history is, if the calls are sorted by time."""
    first, bits = placed
    bits |= 1 << index - first
    ones = (bits ^ bits + 1).bit_length() - 1
    return first + ones, bits >> ones


def _lift(entry: _Entry) -> None:
    assert entry.partner is not None
    entry.unlink()
    entry.partner.unlink()


def _unlift(entry: _Entry) -> None:
    assert entry.partner is not None
    entry.partner.relink()
    entry.relink()


def _linked(calls: Sequence[Call[W]]) -> tuple[_Entry, list[_Entry]]:
    """Return the head of the list of entries, and the begin of each call. At the same instant begins come first."""
    opens = [_Entry(index) for index in range(len(calls))]
    rows: list[tuple[int, int, int, _Entry]] = []
    for index, call in enumerate(calls):
        end = _Entry(index)
        opens[index].partner = end
        rows += [(call.called, 0, index, opens[index]), (call.returned, 1, index, end)]
    head = last = _Entry(-1)
    for _, _, _, entry in sorted(rows, key=lambda row: row[:3]):
        last.after, entry.before = entry, last
        last = entry
    return head, opens
