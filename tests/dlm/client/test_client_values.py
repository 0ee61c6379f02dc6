"""Flags, value blocks and callbacks through the client, over a node in this process."""

from __future__ import annotations

import itertools

import pytest

import dlm
from dlm import Flag, Mode

#: Rows: from, columns: to. R resource -> caller, W caller -> resource.
DIRECTIONS = {
    "NL": "RRRRRR",
    "CR": ".RRRRR",
    "CW": "..RRRR",
    "PR": "...RRR",
    "PW": "WWWWWR",
    "EX": "WWWWWW",
}
CELLS = [(Mode[old], new, row[new]) for old, row in DIRECTIONS.items() for new in Mode]


_serial = itertools.count()


@pytest.fixture
def name() -> bytes:
    return b"r%d" % next(_serial)


def block(client: dlm.Client, name: bytes) -> tuple[bytes, bool]:
    """What a new lock reads: the value block and whether it is valid."""
    with client.acquire(name, Mode.NL, flags=Flag.EXPEDITE) as held:
        return held.value, held.value_valid


@pytest.mark.parametrize(("old", "new", "direction"), CELLS, ids=lambda x: getattr(x, "name", x))
@pytest.mark.parametrize("what", ["plain", "value", "invalidate"])
@pytest.mark.long(except_every=3)
def test_every_conversion_and_the_value_block(
    one: dlm.Client, two: dlm.Client, name: bytes, old: Mode, new: Mode, direction: str, what: str
) -> None:
    """L1, L2, L5, L8, L9: 36 conversions, each without, with VALBLK and with IVVALBLK."""
    with two.acquire(name, Mode.NL):  # keeps the block (L10)
        with two.exclusive(name) as writer:
            writer.value = b"seed"
        with one.acquire(name, old) as held:
            assert held.value == b"seed"
            held._record.value = b"caller's"  # L8: only an R may touch it
            if what == "plain":
                held.convert(new)
                assert held.value == (b"seed" if direction == "R" else b"caller's")
                assert block(two, name) == (b"seed", True)
            elif direction != "W":
                with pytest.raises(dlm.InvalidRequest) as caught:
                    held.convert(new, value=b"new", invalidate=what == "invalidate")
                assert caught.value.rule == "L2"
                assert held.mode is old
            elif what == "value":
                held.convert(new, value=b"new")
                assert block(two, name) == (b"new", True)
            else:
                held.convert(new, invalidate=True)
                assert block(two, name) == (b"seed", False)
