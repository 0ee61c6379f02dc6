"""Floors: what a row is compared with although nobody could choose it instead. The default table has none."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from tests.lab.ring_bench.report.rows import Row

FLOORS = ("bare hop", "one core")  #: beginnings of their names


def without_floor(row: Row) -> Row:
    """Return the row without its peer, if that is a floor."""
    return _alone(row) if row.peer is not None and row.peer.startswith(FLOORS) else row


def without_floors(rows: Sequence[Row]) -> list[Row]:
    """Return the rows that have a real peer, and one row without a peer for each other measurement."""
    plain = dict.fromkeys(map(without_floor, rows))
    compared = {_alone(row) for row in plain if row.peer is not None}
    return [row for row in plain if row not in compared]


def _alone(row: Row) -> Row:
    return replace(row, peer=None, peer_value=None, ratio=None)
