"""What a member does when the nodes have no state for it, or one that may lack writes.

A state begins by itself in two ways: from its creator's ``save`` if nothing shows that it has existed before, or
from a snapshot file of 0.6.0 that is proven to be the newest. All else needs ``resume``.
"""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import NamedTuple

from vsync.replicas.importing.source import Imported, Source, order_of
from vsync.replicas.link import NOWHERE, Answer, Link, Place, Rank
from vsync.types.status.replicas import LOSSES

RETURNING_S = 300.0  #: how long a member with ``snapshot`` waits for another one that may have the newest file
IMPORTING_S = 5.0  #: how long any member waits for one that is present and has a file
RESUME = "resume"  #: asks the member with the best file to resume

_FILE = "a snapshot file shows that the state has existed under 0.6.0, but none is proven to have all writes"
_BEHIND = "the nodes lack writes that this member has seen"


class Step(NamedTuple):
    """What to do next. If all fields are empty, the member resumes the stored state."""

    file: Imported | None = None  #: Begin a generation with this ..
    own: bool = False  #: .. or with the program's ``save``.
    waits: str = ""  #: for people
    lost: str = ""  #: likewise


class Origin:
    """``source`` has the files that ``snapshot`` names."""

    def __init__(self, link: Link, source: Source | None) -> None:
        self._link, self._source = link, source
        self._returning_until = math.inf  # set when it first finds no intact state
        self._importers: set[tuple[int, int]] = set()
        self._importing_until = 0.0

    def hints(self) -> Answer:
        """Return the arguments of ``follow`` that tell the node about the files."""
        if self._source is None:
            return {}
        others = [number for peer in self._link.peers.values() for number in peer.files]
        return {"files": [*self._source.ids, *others], "used": self._source.used()}

    def found(self) -> None:
        """The member follows a state."""
        self._returning_until = math.inf

    def decide(self, answer: Answer, known: Place | None, is_ahead: bool, resumes: bool) -> Step:
        """``known``: the generation that it has followed. ``is_ahead``: its copy is newer than the nodes'."""
        source, peers = self._source, self._link.peers.values()
        self._returning_until = min(self._returning_until, self._link.now + RETURNING_S)
        if source is not None:
            source.scan()
        if not answer["exists"] and known is None:
            if source is not None and (file := source.proven(answer)):
                return Step(file)
            has_file = (source is not None and source.has_sign) or any(peer.rank for peer in peers)
            if not answer["lost"] and not (has_file and tuple(answer["cleared"]) == NOWHERE):
                return Step(own=True)
        if answer["uploading"]:
            return Step(waits="another member is still storing the state")
        if resumes:
            return self._resume(answer, known, is_ahead)
        lost = LOSSES.get(answer["lost"], _BEHIND if known else _FILE)
        return Step(waits=waits) if not answer["exists"] and (waits := self._awaited(answer)) else Step(lost=lost)

    def _awaited(self, answer: Answer) -> str:
        link = self._link
        importers = {key for key, peer in link.peers.items() if peer.rank or peer.files}
        if not importers <= self._importers:
            self._importers, self._importing_until = importers, link.now + IMPORTING_S
        if importers and link.now < self._importing_until:
            return "another member may be importing its snapshot file"
        return self._returning(answer)

    def _returning(self, answer: Answer) -> str:
        nodes = answer["record"]["returning"] if self._source is not None and "record" in answer else ()
        if not nodes or self._link.now >= self._returning_until:
            return ""
        return f"it is waiting for the newest snapshot file, last seen at node {', '.join(nodes)}"

    def _resume(self, answer: Answer, known: Place | None, is_ahead: bool) -> Step:
        """Continue from the newest of the stored state, this member's copy, and the files of all members."""
        cluster, source = answer["cluster"], self._source
        is_newer = _newer_than(
            cluster, max(tuple(answer["cleared"]), tuple(answer.get("generation", known or NOWHERE)))
        )
        if source is not None and "record" in answer and (file := source.proven(answer)) and is_newer(file.rank):
            return Step(file)
        own = source.best(cluster, is_newer) if source is not None else None
        others = [
            order_of(peer.rank, cluster) for peer in self._link.peers.values() if peer.rank and is_newer(peer.rank)
        ]
        is_outranked = others and (own is None or max(others) > order_of(own.rank, cluster))
        waits = self._returning(answer)
        if is_outranked or (others and waits):  # a file of the same rank may have a proof
            self._link.tell_others(RESUME)
        if is_outranked or waits:
            return Step(waits=waits or "it has asked the member with the newest snapshot file to resume")
        return Step(own, own=own is None and (is_ahead or not answer["exists"]))


def _newer_than(cluster: str, floor: Place) -> Callable[[Rank], bool]:
    """Positions in another cluster cannot be compared, and an export is never newer than its state."""
    return lambda rank: (
        rank[1] != NOWHERE and (floor == NOWHERE or (rank[0] == cluster and not rank[3] and rank[1] > floor))
    )
