"""Before a member resumes a lost state, it asks the others which copies they have in memory.

Questions and answers are hints (``Link.tell_others``), so the member repeats its question until all have answered.
An answer stays true until its sender follows an intact state again. Only a new view can make that state lost
once more, so answers count for one view.
"""

from __future__ import annotations

from collections.abc import Iterable

from vsync.helpers.shapes import COUNT, PAIR, either
from vsync.replicas.link import Answer, Link, Place

ASK, OFFER, TAKE_OVER = "ask", "offer", "take over"
_REACH = ((COUNT, COUNT, COUNT), COUNT)
#: ``ASK`` and ``TAKE_OVER`` name members, by node and session. ``OFFER`` has the sender's ``Reach``.
OFFER_HINTS = (
    (lambda kind: kind in (ASK, TAKE_OVER), [PAIR]),
    (lambda kind: kind == OFFER, either(None, _REACH)),
)
#: From ``vsync recover``: the member whose copy an operator has chosen, and the copies that were seen.
STORE = "store"
STORE_HINT = (lambda kind: kind == STORE, PAIR, [_REACH])
MOST_SEEN = 16  #: generations in one request

#: How far a copy reaches: its generation and its last entry. A later generation supersedes an earlier one.
Reach = tuple[Place, int]
MemberKey = tuple[int, int]


def seen_argument(answer: Answer, copies: Iterable[Reach]) -> dict[str, list[Reach]]:
    """Return the argument of ``begin`` and ``resume`` that names these copies. A node of 0.7.0 has none."""
    furthest = dict(sorted(copies))
    return {"seen": list(furthest.items())[-MOST_SEEN:]} if "seen" in answer else {}


class Offers:
    """The answers that this member has heard."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._heard: dict[MemberKey, Reach | None] = {}

    def clear(self) -> None:
        """A view has begun."""
        self._heard = {}

    def add(self, member: MemberKey, reach: Reach | None) -> None:
        """Take an answer. ``None`` means that the member has no copy."""
        if member in self._link.peers:
            self._heard[member] = reach

    def missing(self) -> list[MemberKey]:
        """Return the members that can answer, and have not."""
        return [key for key, peer in self._link.peers.items() if peer.makes_offers and key not in self._heard]

    def copies(self) -> list[Reach]:
        """Return the copies of the other members."""
        return [reach for reach in self._heard.values() if reach is not None]

    def best(self) -> tuple[Reach, MemberKey] | None:
        """Return the best copy of another member, and that member."""
        return max(((reach, key) for key, reach in self._heard.items() if reach is not None), default=None)
