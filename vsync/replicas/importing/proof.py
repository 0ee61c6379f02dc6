"""Whether a snapshot file has every write that 0.6.0 has confirmed, by the nodes' record of its state.

These are the proofs with which that release continued from a file. The record has the newest *epoch*, and upper
bounds for the places of the last write and the last change (``docs/design/replica-records.md``).
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence

from vsync.helpers.shapes import either, unpacked
from vsync.replicas.importing.snapshot_file import Batch, Position, Snapshot, place_of
from vsync.replicas.link import NOWHERE, Answer

_CLAIM = either((str, bytes), (str, bytes, int, int))  # generation, mark, and how far its verdicts reach


def proven_tail(file: Snapshot, cluster: str, record: Answer) -> int | None:
    """Return how many batches of the file's tail count, or ``None`` if it may lack writes."""
    copy, epoch = file.position, tuple(record["epoch"])
    if copy is None or file.is_used or file.cluster != cluster or epoch == NOWHERE or record["last_write"] is None:
        return None
    last_write = tuple(record["last_write"])
    # A write in a later ring than the epoch's is the nodes' way of saying that they may have missed an epoch.
    # Nodes that do not know the file's own ring were restored from a backup, so another file may be newer still.
    if last_write[:2] > epoch[:2] or place_of(copy.seen)[:2] > epoch[:2]:
        return None
    if not copy.has_gap and max(epoch, tuple(record["last_claim"]))[:2] <= copy.epoch[:2]:
        return len(copy.tail)  # it has followed the newest epoch to the end of its ring
    is_settled = not copy.unsettled[2] and not any(Batch(*batch).writes for batch in copy.unsettled[3])
    if _has_seen(copy, last_write) or (is_settled and _has_seen(copy, record["last_change"])):
        return 0
    try:  # nothing has changed since the newest epoch began, perhaps with an equal copy
        shared = _marks(copy).index(unpacked(record["began_with"], _CLAIM)[1])
    except ValueError:
        return None
    may_lack_verdict = last_write > epoch
    return shared if not may_lack_verdict or (is_settled and shared == 0) else None


def _has_seen(copy: Position, place: Sequence[int] | None) -> bool:
    seen = place_of(copy.seen)[:3]
    return place is not None and (tuple(place) < seen if copy.skipped else tuple(place) <= seen)


def _marks(copy: Position) -> list[bytes]:
    """Return what identifies the copy without its tail, and after each batch of that."""
    marks = [copy.mark]
    for batch in map(Batch._make, copy.tail):
        following = hashlib.blake2b(marks[-1] + batch.seq.encode(), digest_size=16).digest()
        marks.append(following if batch.writes else marks[-1])
    return [mark + copy.verdicts[2] for mark in marks]
