"""Before a member resumes a lost state, it asks the others which copies they have in memory.

Questions and answers are hints (``Link.tell_others``), so the member repeats its question until all have answered.
An answer stays true until its sender follows an intact state again. Only a new view can make that state lost
once more, so answers count for one view.
"""

from __future__ import annotations

from collections.abc import Iterable

from vsync.helpers.shapes import PAIR, either
from vsync.replicas.link import Answer, Link, Place
from vsync.services.states.extents import EXTENT, Extent, furthest

ASK, OFFER, TAKE_OVER = "ask", "offer", "take over"
#: ``ASK`` and ``TAKE_OVER`` name members, by node and session. ``OFFER`` has the sender's ``Extent``.
OFFER_HINTS = (
    (lambda kind: kind in (ASK, TAKE_OVER), [PAIR]),
    (lambda kind: kind == OFFER, either(None, EXTENT)),
)
#: From ``vsync recover``: the member whose copy an operator has chosen, and the copies that were seen.
STORE = "store"
STORE_HINT = (lambda kind: kind == STORE, PAIR, [EXTENT])

#: How far a copy reaches: its generation and its last entry. A later generation supersedes an earlier one.
Reach = tuple[Place, int]
MemberKey = tuple[int, int]


def seen_argument(answer: Answer, copies: Iterable[Extent]) -> dict[str, list[Extent]]:
    """Return the argument of ``begin`` and ``resume`` that names these copies. A node of 0.7.0 has none."""
    return {"seen": furthest(copies)} if "seen" in answer else {}


class Offers:
    """The answers that this member has heard."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._heard: dict[MemberKey, Extent | None] = {}

    def clear(self) -> None:
        """A view has begun."""
        self._heard = {}

    def add(self, member: MemberKey, copy: Extent | None) -> None:
        """Take an answer. ``None`` means that the member has no copy."""
        if member in self._link.peers:
            self._heard[member] = copy

    def missing(self) -> list[MemberKey]:
        """Return the members that can answer, and have not."""
        return [key for key, peer in self._link.peers.items() if peer.makes_offers and key not in self._heard]

    def copies(self) -> list[Extent]:
        """Return the copies of the other members."""
        return [copy for copy in self._heard.values() if copy is not None]

    def best(self) -> tuple[Reach, MemberKey] | None:
        """Return the best copy of another member, and that member."""
        return max(((copy[:2], key) for key, copy in self._heard.items() if copy is not None), default=None)
