"""Which nodes still run release 0.4.0. Autopilot hands no vote over while there are any.

An absent node may be in the middle of its upgrade. Members therefore tell each other what they have last seen.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress

import msgpack

from vsync.helpers.shapes import COUNT, unpacked
from vsync.node_list import NodeList
from vsync.services.groups.messages import CLAIMS_ASIDE
from vsync.types import View

__all__ = ["OUTDATED_ASIDE", "outdated_nodes", "report"]

OUTDATED_ASIDE = 0x903  #: in the commit token: the ids of those nodes, if this member knows of any


def report(outdated: Sequence[int]) -> dict[int, bytes]:
    """Return this member's part of the commit token."""
    return {OUTDATED_ASIDE: msgpack.packb(outdated)} if outdated else {}


def outdated_nodes(view: View, node_list: NodeList) -> tuple[int, ...]:
    """Return the same at all members of a regular view. Every later release sends ``CLAIMS_ASIDE``."""
    reported: set[int] = set()
    for entry in view.entries.values():
        if packed := entry.announcements.get(OUTDATED_ASIDE):
            with suppress(ValueError):
                reported.update(unpacked(packed, [COUNT]))
    members = {node for node, entry in view.entries.items() if CLAIMS_ASIDE not in entry.announcements}
    return tuple(node for node in node_list.nodes if node in (members if node in view.entries else reported))
