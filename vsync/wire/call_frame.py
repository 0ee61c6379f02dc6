"""The CALL frame of the roll call. A call and its answer have the same form, and are padded with zero bytes."""

from __future__ import annotations

from collections.abc import Mapping
from enum import IntEnum
from typing import Any, NamedTuple

from vsync.wire.frames import HEADER_SIZE, bad, pack, unpack
from vsync.wire.membership_frames import MAX_MEMBERS, NodeInfo, node_info_fields, read_node_info

_FIELDS = [list, int, int, int, list, list, list, list, bool, bool, bool]


class Symptom(IntEnum):
    """Why a node is kept out. ``vsync.types.status.node.SickNode`` describes them."""

    SILENT = 0
    SLOW = 1
    LOSSY = 2
    DEAF = 3
    PATH = 4
    VIEW_CHANGE = 5
    CRASHES = 6


class Grade(NamedTuple):
    """How badly a node has answered the last calls. Times are counted in call intervals."""

    silence: int = 0  #: since the last call that it answered in time
    lag: int = 0  #: the sum of the waits for its answers
    missed: int = 0  #: calls that it did not answer in time


class Objection(NamedTuple):
    """Why a member does not admit a node yet."""

    probation: int  #: the remaining µs
    failures: int
    symptom: Symptom


class Call(NamedTuple):
    """A call or an answer. Everything except ``number`` describes the sender."""

    info: NodeInfo
    number: int  #: an answer repeats that of the call
    ring_seq: int  #: of the installed ring
    steps: int  #: grows while a view change makes progress
    members: frozenset[int]  #: of the installed ring
    pardons: frozenset[int]  #: nodes whose probation an operator has just ended
    grades: Mapping[int, Grade]  #: by node; perfect ones are left out
    objections: Mapping[int, Objection]  #: by node
    is_primary: bool  #: the installed ring is primary, and the roll call applies to it
    is_stalled: bool  #: that ring makes no progress, so the receiver is to call its members too
    is_answer: bool


def encode_call(header: bytes, call: Call, size: int) -> bytes:
    """Return a CALL frame of at least ``size`` bytes."""
    numbers = call.number, call.ring_seq, call.steps
    sets = sorted(call.members), sorted(call.pardons)
    grades = [(node, *grade) for node, grade in sorted(call.grades.items())]
    objections = [(node, *objection) for node, objection in sorted(call.objections.items())]
    flags = call.is_primary, call.is_stalled, call.is_answer  # they come last because none is a zero byte
    body = pack((node_info_fields(call.info), *numbers, *sets, grades, objections, *flags))
    return (header + body).ljust(size, b"\0")


def without_padding(frame: bytes) -> bytes:
    """Return the shortest CALL frame with the same meaning."""
    return frame[:HEADER_SIZE] + frame[HEADER_SIZE:].rstrip(b"\0")


def decode_call(frame: bytes) -> Call:
    """Return what a CALL frame says."""
    raw = unpack(frame[HEADER_SIZE:].rstrip(b"\0"))
    if type(raw) is not list or [*map(type, raw)] != _FIELDS:
        bad("malformed CALL")
    info, number, ring_seq, steps, members, pardons, grades, objections, *flags = raw
    if any(row[3] > max(Symptom) for row in _rows(objections)):
        bad("CALL with an unknown symptom")
    return Call(
        read_node_info(info),
        number,
        ring_seq,
        steps,
        frozenset(_numbers(members)),
        frozenset(_numbers(pardons)),
        {node: Grade(*grade) for node, *grade in _rows(grades)},
        {node: Objection(left, failures, Symptom(symptom)) for node, left, failures, symptom in objections},
        *flags,
    )


def _numbers(raw: Any) -> list[int]:
    if type(raw) is not list or len(raw) > MAX_MEMBERS or not {*map(type, raw)} <= {int} or min(raw, default=0) < 0:
        bad("malformed list in a CALL")
    return raw


def _rows(raw: list[Any]) -> list[list[int]]:
    if len(raw) > MAX_MEMBERS or any(len(_numbers(row)) != 4 for row in raw):
        bad("malformed row in a CALL")
    return raw
