"""What became of the locks that clients hold for seconds: how many have moved, and what has cost one."""

from __future__ import annotations

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence

from tests.lab.locks.calls import PASSING, Note, Result, Verb, What
from tests.lab.locks.storm.registers import is_kept

KEPT, MOVED = 1, 2  #: bits of ``value`` in a note that says that a lock is valid


def fates(notes: Sequence[Note]) -> tuple[int, Counter[tuple[str, str, bool]]]:
    """Return how many locks were valid in a second session, and the losses by fault, reason and "it was kept"."""
    troubles = sorted((note.t, note.reason) for note in notes if note.what is What.TROUBLE)
    states: dict[tuple[str, int], int] = {}
    releases: dict[tuple[str, int], int] = {}
    moved: set[tuple[str, int]] = set()
    lost: dict[tuple[str, int], Note] = {}
    for note in notes:
        lock = note.client, note.handle
        if note.verb is Verb.ACQUIRE and is_kept(note.name):
            states[lock] = 0
        elif note.verb is Verb.RELEASE:
            releases[note.client, note.op] = note.handle
        elif note.what is What.SEEN and lock in states:
            states[lock] = note.value
            if note.value & MOVED:
                moved.add(lock)
        elif note.what is What.RETURN and note.result is Result.NO and (note.client, note.op) in releases:
            lost.setdefault((note.client, releases[note.client, note.op]), note)
        elif note.what is What.LOST and note.reason not in PASSING:
            lost.setdefault(lock, note)
    losses: Counter[tuple[str, str, bool]] = Counter()
    for lock, note in lost.items():
        if lock in states:
            before = troubles[: bisect_right(troubles, (note.t, ""))]
            losses[before[-1][1] if before else "no fault", note.reason, bool(states[lock] & KEPT)] += 1
    return len(moved), losses


def revivals(notes: Sequence[Note]) -> int:
    """Return how many locks were seen valid again after a suspension."""
    suspended: set[tuple[str, int]] = set()
    revived: set[tuple[str, int]] = set()
    for note in notes:
        if note.what is What.LOST:
            suspended.add((note.client, note.handle))
        elif note.what is What.SEEN and (note.client, note.handle) in suspended:
            revived.add((note.client, note.handle))
    return len(revived)
