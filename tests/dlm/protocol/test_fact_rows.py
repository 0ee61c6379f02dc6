"""Which rows of facts an operator may install."""

from __future__ import annotations

import msgpack
import pytest

from dlm.protocol.arguments import MAX_NAME, MAX_SPACE_NAME, MAX_VALUE_LIMIT
from dlm.protocol.fact_rows import PORTION_ROWS, PinRow, SpaceRow, is_portion, packed
from dlm.table.grants.pins import Purpose

PIN = packed(PinRow(0, b"1"))
SPACE = SpaceRow(0, 0, 0o666, 1024, (False, 0, False, False))
LARGEST = b"s" * MAX_SPACE_NAME + bytes(1 + MAX_NAME), packed(PinRow(0, bytes(MAX_VALUE_LIMIT)))
INVALID = {
    "the doubt": (b"\0", PIN),
    "no key": (b"", packed(SPACE)),
    "a key of text": ("\0x", PIN),
    "a lockspace that is no text": (b"\xff\0x", PIN),
    "a long lockspace": (b"s" * 65, packed(SPACE)),
    "default as a prefix": (b"default\0x", PIN),
    "an owner of default": (b"default", packed(SPACE._replace(uid=1))),
    "a removed lockspace": (b"s", None),
    "a long name": (bytes(302), PIN),
    "a long value": (b"\0x", packed(PinRow(0, bytes(MAX_VALUE_LIMIT + 1)))),
    "a negative account": (b"\0x", packed(PinRow(-1, b""))),
    "an unknown purpose": (b"\0x", packed(PinRow(len(Purpose) << 32, b""))),
    "a value of text": (b"\0x", msgpack.packb((0, "1"))),
    "a pin as a lockspace": (b"s", PIN),
    "no value limit": (b"s", packed(SPACE._replace(value_limit=0))),
    "a number as an option": (b"s", packed(SPACE._replace(options=(1, 0, False, False)))),
    "an empty row": (b"\0x", b""),
    "more after the row": (b"\0x", PIN + b"\0"),
    "deep nesting": (b"\0x", b"\x91" * 2000),
    "an array as the key of a map": (b"\0x", b"\x81\x90\x00"),
}


def test_all_that_a_table_can_have_is_accepted():
    pins = [(b"\0x", packed(PinRow(purpose.account((1 << 32) - 1), b""))) for purpose in Purpose]
    assert is_portion([*pins, (b"default", packed(SPACE)), (b"\0x", None), LARGEST])


@pytest.mark.parametrize("case", INVALID)
def test_an_invalid_row_is_refused(case):
    assert not is_portion([INVALID[case]])


def test_a_portion_is_bounded():
    assert is_portion([(b"\0x", PIN)] * PORTION_ROWS)
    assert not is_portion([(b"\0x", PIN)] * (PORTION_ROWS + 1))
    assert not is_portion([LARGEST, LARGEST])
