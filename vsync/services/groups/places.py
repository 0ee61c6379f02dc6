"""Keepers that are not sessions. Their numbers lie above those of all sessions, and tell what they stand for."""

from __future__ import annotations

from vsync.types.views import FILE_IDS

PLACEHOLDER = 1 << 48  #: from this number on, a keeper only holds the place of a replica that is away
_SPAN = len(FILE_IDS)
#: The places of snapshot files. The lower half is for files that are expected to have the newest copy.
FILE_PLACES = range(PLACEHOLDER + FILE_IDS.start, PLACEHOLDER + FILE_IDS.stop + _SPAN)


def file_place(file: int, is_newest: bool) -> int:
    """Return the place of a file. ``is_newest``: its owner saves a copy that may be the newest one."""
    return PLACEHOLDER + file + (0 if is_newest else _SPAN)


def file_of(number: int) -> int:
    """Return the id of the file that has this place, or 0 for any other keeper."""
    return FILE_IDS[(number - FILE_PLACES.start) % _SPAN] if number in FILE_PLACES else 0


def without_promise(place: int) -> int:
    """Return the place of the same file if its owner may have crashed instead of saving."""
    return file_place(file_of(place), is_newest=False)


def is_expected(number: int) -> bool:
    """True for a keeper whose replica is worth waiting for: it reconnects, or has saved a copy."""
    return PLACEHOLDER <= number < FILE_PLACES.start + _SPAN
