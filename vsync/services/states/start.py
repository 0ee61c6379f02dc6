"""Which copy of the states a primary view continues with. All members decide alike, from the commit token.

Unlike the lock table, the catalog does not follow a view through its end, so rule 4 of ``vsync.store`` decides in
every view. Whatever is dropped thereby was not confirmed, and its program sends it again.
"""

from __future__ import annotations

from typing import NamedTuple

from vsync.store.copies import (
    DISKS_LOST,
    EMPTY,
    OVERRIDDEN,
    Stamp,
    announcements,
    choose,
    newest_usable,
    without_disks,
)
from vsync.store.lineage import recovered_stamp
from vsync.types.views import View

#: Why a view stores nothing.
NO_QUORUM, UPGRADING, FEW_COPIES = "no_quorum", "upgrading", "few_copies"


class Start(NamedTuple):
    """The members whose stamp is ``best`` continue, and the others fetch their rows."""

    obstacle: str = ""
    best: Stamp = EMPTY  #: also if no member has a copy
    doubt: str = ""
    donors: tuple[int, ...] = ()  #: all members, those with the best copies first


def start_of(view: View, key: int) -> Start:
    """Decide for a regular view."""
    if not view.primary:
        return Start(NO_QUORUM)
    said = announcements(view, key)
    stamps = {node: each.stamp or EMPTY for node, each in said.items()}
    best = max(stamps.values(), default=EMPTY)
    donors = tuple(sorted(stamps, key=lambda node: stamps[node], reverse=True))
    blank = sum(each.stamp is None for each in said.values())
    if best == EMPTY and blank < len(said) and 2 * blank <= len(said):
        # The state directories are from before the stores. That of an absent node may name any state.
        is_whole = len(said) >= max(entry.nodes for entry in view.entries.values())
        return Start("" if is_whole else UPGRADING, donors=donors)
    # A view in which most nodes lack a disk serves nobody, but an earlier one with fewer of them may have.
    choice = choose(view, key, excuses_diskless=False)
    if choice.waits and without_disks(view, key):
        return Start("", best, DISKS_LOST, donors)
    if choice.waits:
        return Start(FEW_COPIES, best, "", donors)
    doubt = choice.doubt
    if recovered := recovered_stamp(view):  # the lineage with the higher stamp may have confirmed writes too
        best, doubt = recovered, choice.doubt or OVERRIDDEN
    elif not doubt:
        best = newest_usable(view, key)
    return Start("", best, doubt, tuple(sorted(donors, key=lambda node: stamps[node] != best)))


def may_start_otherwise(view: View, key: int, node: int, lacks: Stamp) -> bool:
    """True if a member has only now found that it lacks a block which no older copy has, so its own may not do."""
    said = announcements(view, key)
    own = said[node].stamp or EMPTY
    older = [stamp for each in said.values() if (stamp := each.stamp or EMPTY) < own]
    return bool(older) and (said[node].lacks or EMPTY) <= max(older) < lacks
