"""An update that deletes a key changes the dictionary in place, and in one step."""

import sys
import tracemalloc

from vsync.replicas.entries import Entries
from vsync.replicas.values import MISSING
from vsync.replicas.writes import changes

LIMIT = 1 << 20


def filled(keys):
    entries = Entries()
    entries.apply(changes(dict.fromkeys(range(keys), 1), LIMIT))
    return entries


def test_moving_a_key_does_not_copy_the_dictionary():
    """The dictionary is larger than the decoder's buffer, whose peak would hide the copy."""
    entries, move = filled(60_000), changes({"new": 1, 0: MISSING}, LIMIT)
    reference = Entries()
    peaks = []
    for each in reference, entries:
        tracemalloc.start()
        each.apply(move)
        peaks.append(tracemalloc.get_traced_memory()[1])
        tracemalloc.stop()
    assert peaks[1] < peaks[0] + 10_000
    assert (len(entries), entries.get("new"), 0 in entries) == (60_000, 1, False)


def test_no_other_thread_can_see_a_part_of_it():
    """Threads and signal handlers take over only between two instructions of Python."""
    entries, seen, before = filled(2), set(), sys.gettrace()

    def look(frame, *_):
        frame.f_trace_opcodes = True
        seen.add(frozenset(entries.copy()))
        return look

    move = changes({"new": 1, 0: MISSING, "absent": MISSING, 1: MISSING}, LIMIT)
    sys.settrace(look)
    try:
        entries.apply(move)
    finally:
        sys.settrace(before)
    assert seen == {frozenset([0, 1]), frozenset(["new"])}
