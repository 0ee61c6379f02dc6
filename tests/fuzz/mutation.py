"""Changes of valid inputs that keep them readable as msgpack. Most changes of single bytes do not."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import Any

import msgpack

NUMBERS = [0, 1, 2, 3, 4, 5, 6, -1, 255, 4097]
NUMBERS += [2**31 - 2, 2**31 - 1, 2**32 - 1, 2**32, 2**63 - 1, 2**64 - 1, -(2**63)]
TEXTS = ["", "x", "*", "default", "wéb", "a\nb", "\0", "²", "x" * 400, "9" * 5000]
BYTES = [b"", b"x", b"\0a", b"\xff\0\xff", b"\x90", b"x" * 400]
ODD = [None, True, False, 1.5, float("nan"), float("inf"), [], {}, [[]], [1, 1], ["x"], {"a": 1}, {1: 1}]
ODD += [msgpack.Timestamp(1), msgpack.ExtType(7, b""), -1, 1, 2**64 - 1, "", "x", b"", b"x"]


def mutated(data: bytes, start: int, dice: Random) -> bytes:
    """Change one value of the msgpack that begins at ``start``, or one byte if there is none."""
    try:
        value = msgpack.unpackb(data[start:], strict_map_key=False)
        return data[:start] + msgpack.packb(_changed(value, dice))
    except (ValueError, TypeError, OverflowError, RecursionError):
        return flipped(data, dice)


def flipped(data: bytes, dice: Random) -> bytes:
    """Flip one bit, or cut the end off."""
    if not data:
        return b"\0"
    at, bit = divmod(dice.randrange(9 * len(data)), 9)
    return data[:at] if bit == 8 else data[:at] + bytes([data[at] ^ 1 << bit]) + data[at + 1 :]


def spliced(data: bytes, dice: Random) -> bytes:
    """Overwrite, insert or remove a few bytes, or flip a bit."""
    how, at, size = dice.getrandbits(3), dice.randrange(len(data) + 1), dice.choice((1, 1, 1, 2, 4, 8))
    if how < 2:
        return flipped(data, dice)
    if how == 2:
        return data[:at] + data[at + size :]
    if how == 3:
        new = dice.choice((bytes(size), b"\xff" * size, data[dice.randrange(len(data) + 1) :][: 4 * size]))
    else:
        new = dice.randbytes(size)
    return data[:at] + new + data[at if how == 4 else at + len(new) :]


def at_each_place(whole: Any, value: Any) -> Iterator[Any]:
    """Yield copies of a map or an array that have ``value`` at one place, of any depth."""
    for at in whole if type(whole) is dict else range(len(whole)) if type(whole) is list else ():
        for inner in value, *at_each_place(whole[at], value):
            copy = whole.copy()
            copy[at] = inner
            yield copy


def _changed(value: Any, dice: Random) -> Any:
    kind, roll = type(value), dice.random()
    if kind in (list, dict) and value and roll < 0.95:
        at = dice.choice(range(len(value)) if kind is list else list(value))
        if roll < 0.83:
            value[at] = _changed(value[at], dice)
        elif roll < 0.89 or kind is dict:
            del value[at]
        else:
            value.insert(at, dice.choice(value))
        return value
    if roll > 0.75:
        return dice.choice(ODD)
    if kind is int:
        return dice.choice(NUMBERS) if roll < 0.4 else value + dice.choice((-2, -1, 1, 2))
    if kind is bytes and value and roll < 0.6:
        return mutated(value, int(value[0] >> 4 != 9), dice)  # an array, or a tag and an array
    return not value if kind is bool else dice.choice({str: TEXTS, bytes: BYTES}.get(kind, ODD))
