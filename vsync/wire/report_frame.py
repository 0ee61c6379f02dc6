"""REPORT: how far a member has stored the rows of a service (``vsync.store``). It goes past the ring's engine.

It is sent only in a view whose members have all announced that store, so no node of 0.6.0 gets one.
"""

from __future__ import annotations

from typing import NamedTuple

from vsync.errors import FrameError
from vsync.helpers.shapes import COUNT, unpacked
from vsync.wire.frames import HEADER_SIZE, pack_plain

MAX_PROBLEM = 100  #: characters

_FIELDS = (COUNT, COUNT, COUNT, COUNT, COUNT, bool, bool, str)


class Report(NamedTuple):
    """The positions count in the view that the report names."""

    key: int  #: of the store
    view_seq: int
    view_rep: int
    stored: int  #: on the sender's disk; 0 if that has nothing of this view
    confirmed: int  #: on a quorum of disks, as far as the sender knows
    asks: bool  #: The sender wants a report now ..
    listens: bool  #: .. and after each write, for a while.
    problem: str  #: why the sender's last write has failed


def encode_report(header: bytes, report: Report) -> bytes:
    """Return the frame."""
    return header + pack_plain(tuple(report))


def decode_report(frame: bytes) -> Report:
    """Reverse ``encode_report``. Raises ``FrameError``."""
    try:
        report = Report._make(unpacked(frame[HEADER_SIZE:], _FIELDS))
    except Exception as error:  # noqa: BLE001 - whatever a peer's bytes do to the decoder
        raise FrameError(f"bad report of a store: {error!r}") from None
    if len(report.problem) > MAX_PROBLEM:
        raise FrameError("bad report of a store: its text is too long")
    return report
