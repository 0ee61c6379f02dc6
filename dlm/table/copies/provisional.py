"""Which primary views had only a provisional table, and so do not make an older copy outdated (M22). Pure.

A table that starts empty while a node is absent is *provisional*: that node may still have the previous table. A
view with such a table confirms nothing, so the previous table stays the newest one on which a client can rely.

Whether a view is provisional follows from its entries, and never changes. A member that reports nothing makes its
last primary view count as an ordinary one. That is always safe, so nothing needs to be stored.
"""

from __future__ import annotations

from typing import NamedTuple

import msgpack

from dlm.table.messages import TAG
from vsync.helpers.shapes import PAIR, unpacked
from vsync.quorum.policy import PolicyFlags, eligible, newest_primary
from vsync.types.views import NO_RING, Entry, RingId, View

#: In the commit token: this member knows provisional tables, and has a keep time. It is empty or a ``Provisional``.
PROVISIONAL_ASIDE = 0xF00 | TAG
#: Under these, primary views need not share a member, or an operator decides whose state counts.
_UNCHAINED = PolicyFlags.TWO_NODE | PolicyFlags.NONE | PolicyFlags.MANUAL


class Provisional(NamedTuple):
    """What a member reports whose last primary view was provisional."""

    view: RingId  #: that view
    displaced: RingId  #: the newest view before it whose table may have confirmed something

    def encode(self) -> bytes:
        """Return small bytes for the commit token."""
        packed: bytes = msgpack.packb(self)
        return packed


def may_yield(view: View) -> bool:
    """True if this view applies the rule. A member without a keep time does not take part."""
    entries = view.entries.values()
    return all(PROVISIONAL_ASIDE in entry.announcements and not entry.policy & _UNCHAINED for entry in entries)


def newest_table_view(view: View) -> RingId:
    """Return the newest primary view whose table may have confirmed something. Older copies are outdated (K8).

    Every primary view shares a member with the one before it. That member names either the earlier view or the one
    that it has displaced, so the result is never older than a view that was not provisional.
    """
    if not may_yield(view):
        return newest_primary(view.entries.values())
    return max(map(_last_table_view, eligible(view.entries.values())), default=NO_RING)


def _last_table_view(entry: Entry) -> RingId:
    try:
        view, displaced = unpacked(entry.announcements[PROVISIONAL_ASIDE], (PAIR, PAIR))
    except ValueError:
        return entry.last_primary
    return RingId(*displaced) if view == entry.last_primary else entry.last_primary
