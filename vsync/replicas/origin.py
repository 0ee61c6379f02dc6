"""What a member does when the nodes have no state for it, or one that may lack writes.

A state begins by itself only from its creator's ``save``, and only if nothing shows that it has existed before.
All else needs ``resume``, because nothing proves that a snapshot file or a member's copy is the newest.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple

from vsync.replicas.importing import Imported, Source, order_of
from vsync.replicas.link import NOWHERE, Answer, Link, Place, Rank, describe
from vsync.replicas.offers import ASK, TAKE_OVER, Offers, Reach
from vsync.services.states.extents import Extent
from vsync.types.status.replicas import LOSSES

RESUME = "resume"  #: asks the member with the best file to resume

_FILE = "a snapshot file shows that the state has existed, but it has not been imported"
_BEHIND = "the nodes lack writes that this member has seen"
_LOST = (
    "confirmed writes to {!r} may be missing, because {}. Run vsync recover, or call resume() to continue from "
    "the best copy of the nodes and the connected members"
)
_CREATED_AGAIN = "the nodes have lost {!r}, and another program has created it again"
_UNSEEN = "{!r} was recovered without some writes that this member has"
_KEEPS = (
    ". This member keeps its old copy. To use the new state, open it again. To store the old copy instead, delete "
    "the new state and call resume()"
)


class Step(NamedTuple):
    """What to do next. If all fields are empty, the member resumes the stored state."""

    file: Imported | None = None  #: Begin a generation with this ..
    own: bool = False  #: .. or with the program's ``save``.
    waits: str = ""  #: for people
    lost: str = ""  #: the text of ``StateLost``


class Acceptance:
    """One call of ``resume``. It accepts the loss that the program was ``told``, or else the first it meets.

    While its program is stalled or disconnected, others may write to the resumed state, and lose those writes too.
    """

    def __init__(self, told: int | None) -> None:
        self._loss = told

    def covers(self, answer: Answer) -> bool:
        """True if it accepts the loss in this answer."""
        loss = last_loss(answer)
        self._loss = loss if self._loss is None else self._loss
        return loss == self._loss


def last_loss(answer: Answer) -> int:
    """Return the ring of the store's last loss. A node of 0.7.0 does not tell it for a state that exists."""
    ring: int = answer.get("whole_since", 0)
    return ring


def stored_reach(answer: Answer) -> Reach:
    """Return how far the nodes' copy reaches. Every other copy reaches further than a missing one."""
    return (tuple(answer["generation"]), answer["index"]) if answer["exists"] else (NOWHERE, 0)


def is_deleted(known: Place | None, answer: Answer) -> bool:
    """True if the generation that a member has followed is gone, and no loss explains that."""
    return known is not None and _is_gone(known, answer) and known[0] >= last_loss(answer)


def is_created_again(known: Place | None, answer: Answer) -> bool:
    """Unless ``is_deleted``: True if an unrelated state has taken the name of a lost one."""
    return known is not None and _is_gone(known, answer) and answer["exists"] and not answer["lost"]


def is_unseen(known: Place | None, own: Extent | None, answer: Answer) -> bool:
    """True if a loss has ended without anybody having seen a copy that includes the member's ``own``."""
    if own is None or own[0] != known or answer.get("seen") is None or not answer["exists"] or answer["lost"]:
        return False
    is_from_before = own[0] != tuple(answer["generation"]) and own[0][0] < answer["whole_since"]
    seen = map(Extent.decode, answer["seen"])
    return is_from_before and not any(each.generation == own.generation and each.includes(own) for each in seen)


def _is_refuted(answer: Answer, copies: Iterable[Extent]) -> bool:
    """True if the nodes lack a batch of one of these members. Their further entries were then never confirmed."""
    if "extent" not in answer:  # a node of 0.7.0 does not tell it
        return False
    stored = Extent.decode(answer["extent"])
    return any(each.generation == stored.generation and stored.includes(each) is False for each in copies)


def _is_gone(known: Place, answer: Answer) -> bool:
    return not answer["exists"] or (tuple(answer["generation"]) != known and not answer["is_resumed"])


class Origin:
    """``source`` has the files that ``snapshot`` names."""

    def __init__(self, link: Link, source: Source | None) -> None:
        self.offers = Offers(link)
        #: If an operator has chosen this member's copy: the copies that the recovery has seen.
        self.chosen_among: Sequence[Extent] | None = None
        self._link, self._source = link, source

    def forget(self) -> None:
        """A view has begun."""
        self.offers.clear()
        self.chosen_among = None

    def refuse_unseen(self) -> Step:
        """Return the step of a member for which ``is_unseen`` holds. Only a person can choose between the two."""
        return Step(lost=_UNSEEN.format(self._link.group.name) + _KEEPS)

    def decide(self, answer: Answer, known: Place | None, own: Extent | None, resumes: bool) -> Step:
        """``known``: the generation that the member has followed. ``own``: its copy, if it could save one."""
        source, peers, name = self._source, self._link.peers.values(), self._link.group.name
        if is_created_again(known, answer):  # each has writes that the other lacks, so only a person can choose
            return Step(lost=_CREATED_AGAIN.format(name) + _KEEPS)
        if source is not None:
            source.scan()
        if not answer["exists"] and known is None:
            has_file = (source is not None and source.has_sign) or any(peer.rank for peer in peers)
            if not answer["lost"] and not (has_file and tuple(answer["cleared"]) == NOWHERE):
                return Step(own=True)
        if answer["uploading"]:
            return Step(waits="another member is still storing the state")
        if self.chosen_among is not None and own is not None:
            return Step(own=True)
        if resumes:
            return self._resume(answer, known, own)
        return Step(lost=_LOST.format(name, LOSSES.get(answer["lost"], _BEHIND if known else _FILE)))

    def _resume(self, answer: Answer, known: Place | None, own: Extent | None) -> Step:
        """Continue from the newest of the stored state, and the copies and files of all members."""
        link, stored = self._link, stored_reach(answer)
        if (missing := self.offers.missing()) or not link.knows_peers:
            link.tell_others(ASK, missing)
            asked = describe(link.peers[key].process for key in missing) or "the other members"
            return Step(waits=f"it has asked {asked} for a newer copy")
        if _is_refuted(answer, [*self.offers.copies(), *filter(None, [own])]):
            stored = stored[0], 0
        offered, holder = self.offers.best() or (stored, None)
        floor = max(tuple(answer["cleared"]), stored[0], offered[0], known or NOWHERE)
        if (step := self._resume_file(answer["cluster"], floor)) is not None:
            return step
        reach = stored if own is None else own[:2]
        if holder is not None and offered > max(stored, reach):
            link.tell_others(TAKE_OVER, [holder])
            return Step(waits=f"it has asked {describe([link.peers[holder].process])} to store its newer copy")
        return Step(own=not answer["exists"] or reach > stored)

    def _resume_file(self, cluster: str, floor: Place) -> Step | None:
        """Return ``None`` if no member has a file that is newer than ``floor``."""
        is_newer = _newer_than(cluster, floor)
        own = self._source.best(cluster, is_newer) if self._source is not None else None
        others = [
            order_of(peer.rank, cluster) for peer in self._link.peers.values() if peer.rank and is_newer(peer.rank)
        ]
        if others and (own is None or max(others) > order_of(own.rank, cluster)):
            self._link.tell_others(RESUME)
            return Step(waits="it has asked the member with the newest snapshot file to resume")
        return None if own is None else Step(own)


def _newer_than(cluster: str, floor: Place) -> Callable[[Rank], bool]:
    """Positions in another cluster cannot be compared, and an export is never newer than its state."""
    return lambda rank: (
        rank[1] != NOWHERE and (floor == NOWHERE or (rank[0] == cluster and not rank[3] and rank[1] > floor))
    )
