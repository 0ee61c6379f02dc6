"""The frames of the stores, STATE and REPORT. They go past the ring's engine.

STATE carries reads and transfers of replicated states (``vsync.services.states``). It counts only in the view that
it names. Nobody repeats a lost frame; the node that waits for it asks again.
"""

from __future__ import annotations

from typing import NamedTuple

from vsync.errors import FrameError
from vsync.helpers.shapes import COUNT, PAIR, fits, unpacked
from vsync.wire.frames import HEADER_SIZE, pack_plain


class Question(NamedTuple):
    """How far have you stored this view?"""

    number: int


class Answer(NamedTuple):
    """The sender is still in this view."""

    number: int
    stored: int


class Fetch(NamedTuple):
    """Asks for some parts of a block. The empty key stands for the rows, as of the position ``least`` or later."""

    key: bytes
    offset: int
    least: int


class Part(NamedTuple):
    """A part of what was asked for."""

    key: bytes
    checksum: int  #: of the whole
    size: int  #: likewise
    offset: int
    end: int  #: of the last part that comes without another request
    data: bytes


StateFrame = Question | Answer | Fetch | Part
_KINDS = Question, Answer, Fetch, Part
_STATE_FIELDS = (COUNT,), PAIR, (bytes, COUNT, COUNT), (bytes, COUNT, COUNT, COUNT, COUNT, bytes)
_HEAD = (PAIR, range(len(_KINDS)), tuple)


def encode_state_frame(header: bytes, view: tuple[int, int], body: StateFrame) -> bytes:
    """Return the frame."""
    return header + pack_plain((tuple(view), _KINDS.index(type(body)), tuple(body)))


def decode_state_frame(frame: bytes) -> tuple[tuple[int, int], StateFrame]:
    """Reverse ``encode_state_frame``. Raises ``FrameError``."""
    try:
        view, kind, fields = unpacked(frame[HEADER_SIZE:], _HEAD)
    except Exception as error:  # noqa: BLE001 - whatever a peer's bytes do to the decoder
        raise FrameError(f"bad frame about states: {error!r}") from None
    if not fits(fields, _STATE_FIELDS[kind]):
        raise FrameError("bad frame about states: its fields are wrong")
    return view, _KINDS[kind](*fields)


# -- report frame ----------------------------------------------------------------------------------------------
# REPORT: how far a member has stored the rows of a service (``vsync.store``).
#
# It is sent only in a view whose members have all announced that store.

MAX_PROBLEM = 100  #: characters

_REPORT_FIELDS = (COUNT, COUNT, COUNT, COUNT, COUNT, bool, bool, str)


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
        report = Report._make(unpacked(frame[HEADER_SIZE:], _REPORT_FIELDS))
    except Exception as error:  # noqa: BLE001 - whatever a peer's bytes do to the decoder
        raise FrameError(f"bad report of a store: {error!r}") from None
    if len(report.problem) > MAX_PROBLEM:
        raise FrameError("bad report of a store: its text is too long")
    return report
