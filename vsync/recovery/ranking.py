"""Which copies may be the best one. A copy is left out only if another provably has all that it has.

* Of two files with the same history, the one with the higher stamp is newer. If that one is complete and lacks an
  item, the item was deleted. If it has gaps, any of its rows may be outdated.
* Of two copies of a state in the same generation, the one with more entries is newer. A change of its owner or
  permissions adds no entry. A member's word beats a file only if a node has checked that it may write the state.

After a loss, the stamp of the disks is that of the loss. So no stamp ranks them, and they never show a deletion.
A node that was cut off may have unconfirmed entries in the place of confirmed ones. So its entries count only if
they include the other copy's.
"""

from __future__ import annotations

from collections.abc import Sequence

from vsync.backup.file import FACTS, STATES
from vsync.recovery.sources import Source


def best_of_state(name: str, sources: Sequence[Source], with_deletions: bool) -> list[Source]:
    """Return the sources among which only a person can choose. Of equal copies, the first one counts."""

    def is_superseded(source: Source) -> bool:
        return any(
            _is_alike(other, source, name) and (is_complete or _reaches(other, source, name))
            if name in other.states
            else with_deletions and is_complete
            for other, is_complete in _newer(source, sources, STATES)
        )

    best: list[Source] = []
    for source in sources:
        is_candidate = name in source.states and not is_superseded(source)
        if is_candidate and not any(_covers(other, source, name) for other in best):
            best = [*(other for other in best if not _covers(source, other, name)), source]
    return best


def best_of_fact(key: bytes, sources: Sequence[Source], with_deletions: bool) -> list[Source]:
    """Like ``best_of_state``, but sources with equal rows all remain."""
    return [
        source
        for source in sources
        if key in source.facts
        and not any(
            is_complete and (key in other.facts or with_deletions)
            for other, is_complete in _newer(source, sources, FACTS)
        )
    ]


def _newer(source: Source, sources: Sequence[Source], store: str) -> list[tuple[Source, bool]]:
    """Return the sources with a later copy of the same history, each with whether that is complete."""
    if (age := source.ages.get(store)) is None:
        return []
    return [
        (other, later.is_complete)
        for other in sources
        if (later := other.ages.get(store)) is not None
        and later.stamp[:2] > age.stamp[:2]
        and may_share_cluster(source, other)
        and (later.stamp.view == age.stamp.view or later.lineage == age.lineage != 0)
    ]


def _covers(source: Source, other: Source, name: str) -> bool:
    """The further entries of an earlier file may be unconfirmed ones, so they do not beat a later file."""
    own, others = source.states[name], other.states[name]
    if own.is_unchecked and others.member is None:
        return False
    is_same_access = None in (own.access, others.access) or own.access == others.access
    is_enough = is_same_access or own.last_entry != others.last_entry
    return _reaches(source, other, name) and is_enough and not _newer(source, [other], STATES)


def _reaches(source: Source, other: Source, name: str) -> bool:
    own, others = source.states[name].extent, other.states[name].extent
    if not _is_alike(source, other, name) or own is None or others is None:
        return False
    # Entries that contradict confirmed ones were never confirmed.
    return bool(own.includes(others)) or (own.confirmed == own.last and others.includes(own) is False)


def _is_alike(source: Source, other: Source, name: str) -> bool:
    return source.states[name].generation == other.states[name].generation and may_share_cluster(source, other)


def may_share_cluster(source: Source, other: Source) -> bool:
    """A member does not tell its cluster, and a file that was set aside has only the name."""
    first, second = sorted((source.cluster, other.cluster), key=len)
    return first in ("", second, second.rpartition("/")[0])
