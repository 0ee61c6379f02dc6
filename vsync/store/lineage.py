"""Which copies belong together after a loss. All members decide alike, from the commit token.

A view that may lack confirmed changes begins a new *lineage*, which is named by the number of its ring. A node that
was absent may have changes that this lineage has never seen, so stamps of different lineages prove nothing:

1. A node whose copy is of another lineage than the one that continues keeps a copy of its files for an operator.
2. A lineage in which somebody has accepted the loss continues, even if an earlier one has a higher stamp. That
   happens if the majority runs again after an override. That majority may have confirmed changes since, so the view
   begins with a doubt. A lineage without such a decision has no such right, because its view may never have been
   stored.

This module decides by the lineage of the states. The facts have their own (``dlm.table.facts.lineage``), but none
begins beside a node of 0.7.0. So rule 1 also applies to the other stores of a node whose states have diverged.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

import msgpack

from vsync.helpers.shapes import COUNT, unpacked
from vsync.store.copies import EMPTY, Stamp, announcements, has_guarantee
from vsync.types.views import View

_STATES = 0  # the key under which members announce their copies of the states
LINEAGE_ASIDE = 0x200 | _STATES  #: In the commit token: a ``Lineage``. Release 0.7.0 sends none.


class Lineage(NamedTuple):
    """What a member says about its copy of the states."""

    ring: int  #: 0 without a copy
    is_recovered: bool  #: A quorum has stored it, and somebody has decided to continue with it.

    def encode(self) -> bytes:
        """Return small bytes for the commit token."""
        packed: bytes = msgpack.packb(self)
        return packed


def recovered_stamp(view: View) -> Stamp | None:
    """Return the stamp of the states that continues by rule 2, or ``None`` if the highest one does."""
    lineages = _lineages(view)
    if len(lineages) < len(view.entries) or _are_alike(lineages) or not has_guarantee(view):
        return None
    if not (stamps := _stamps(view, _STATES)):
        return None
    recovered = max((each.ring for each in lineages.values() if each.is_recovered), default=0)
    if recovered <= lineages[max(stamps, key=stamps.__getitem__)].ring:
        return None
    return max((stamp for node, stamp in stamps.items() if lineages[node].ring >= recovered), default=None)


def continuing_lineage(view: View) -> int | None:
    """Return the lineage of the copy that continues, or ``None`` if no member with that copy has named it."""
    lineages, stamps = _lineages(view), _stamps(view, _STATES)
    best = recovered_stamp(view) or max(stamps.values(), default=EMPTY)
    return next((each.ring for node, each in lineages.items() if stamps.get(node) == best), None)


def diverged_from(view: View, key: int, node: int) -> int:
    """Return the lineage that may overwrite unseen changes in this node's copy of a store (rule 1), or 0."""
    if not view.primary or _are_alike(lineages := _lineages(view)):
        return 0
    stamp, own = _stamps(view, key).get(node), lineages.get(node)
    if stamp is None or own is None or not (lineage := continuing_lineage(view)):
        return 0
    # A copy of a later view than the states may be of the new lineage already, or each restart would keep it again.
    is_earlier = stamp.view.seq < lineage or stamp.view <= _stamps(view, _STATES).get(node, EMPTY).view
    return lineage if own.ring != lineage and is_earlier else 0


def _are_alike(lineages: Mapping[int, Lineage]) -> bool:
    return len({each.ring for each in lineages.values()}) <= 1


def _stamps(view: View, key: int) -> dict[int, Stamp]:
    return {
        node: each.stamp for node, each in announcements(view, key).items() if each.stamp and each.stamp != EMPTY
    }


def _lineages(view: View) -> dict[int, Lineage]:
    found = {}
    for node, entry in sorted(view.entries.items()):
        try:
            found[node] = Lineage(*unpacked(entry.announcements.get(LINEAGE_ASIDE, b""), (COUNT, bool)))
        except ValueError:
            continue
    return found
