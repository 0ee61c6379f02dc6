"""CHAIN-C8 and QUO-Q1 in a managed cluster: key stores form one chain, and a node without a vote is never missed.

A change is ordered in the primary view before the first one that is counted by it. So these rules compare
neighbours among the primary views in force.
"""

from __future__ import annotations

from bisect import insort
from collections.abc import Collection
from itertools import pairwise

from vsync.testing.evs_views import Violation
from vsync.testing.observations import Viewed
from vsync.types.node_list import NodeList
from vsync.types.views import View


class KeyStoreRules:
    """Hears of each proposal, and of each primary view in force. No disk may be lost unless it is replaced."""

    def __init__(self) -> None:
        self._proposals: dict[tuple[bytes, bytes], list[set[int]]] = {}  # by former and new digest: who stored it
        self._views: list[View] = []

    def proposed(self, former: bytes, digest: bytes, stored_at: Collection[int]) -> None:
        """A key store was made from the ``former`` one, and these nodes have it."""
        self._proposals.setdefault((former, digest), []).append(set(stored_at))

    def in_force(self, view: View) -> None:
        """A primary view is in force."""
        insort(self._views, view, key=lambda each: each.id)
        place = self._views.index(view)
        for earlier, later in pairwise(self._views[max(0, place - 1) : place + 2]):
            step = _list_of(earlier).key_store, _list_of(later).key_store
            if step[0] == step[1]:
                continue
            if step not in self._proposals:
                raise Violation("CHAIN-C8", f"the key store of {later.id} was not made from that of {earlier.id}")
            if not any(set(earlier.nodes) <= stored_at for stored_at in self._proposals[step]):
                raise Violation("CHAIN-C8", f"a member of {earlier.id} has not stored the key store of {later.id}")

    def on_viewed(self, event: Viewed) -> None:
        """A view is primary if it lacks only one member of the last primary view, and that one had no vote.

        Under ``last_man_standing`` a larger view may have been pending between the two, and is needed, too.
        """
        view = event.view
        if view.transitional or view.primary or not self._views or view.id < self._views[-1].id:
            return
        last = self._views[-1]
        before, gone = _list_of(last), [member.node for member in last.members if member not in view.members]
        policies = {each.settings and each.settings.quorum.policy for each in (before, _list_of(view))}
        if before.is_managed and policies == {"majority"} and len(gone) == 1 and not before.votes.get(gone[0]):
            text = f"node {gone[0]} had no vote in {last.id}, and view {view.id} is not primary without it"
            raise Violation("QUO-Q1", text)


def _list_of(view: View) -> NodeList:
    node_list = view.entries[view.nodes[0]].node_list
    assert node_list is not None
    return node_list
