"""The part of protocol buffers that etcd's messages use: integers and strings of bytes."""

from __future__ import annotations

from collections import defaultdict
from typing import Any


def field(number: int, value: int | bytes) -> bytes:
    """Encode one field."""
    if isinstance(value, int):
        return _varint(number << 3) + _varint(value)
    return _varint(number << 3 | 2) + _varint(len(value)) + value


def fields(message: bytes) -> defaultdict[int, list[Any]]:
    """Return the values of each field by its number. Nested messages stay encoded."""
    found: defaultdict[int, list[Any]] = defaultdict(list)
    at = 0
    while at < len(message):
        tag, at = _read_varint(message, at)
        value, at = _read_varint(message, at)
        if tag & 7:
            found[tag >> 3].append(message[at : at + value])
            at += value
        else:
            found[tag >> 3].append(value)
    return found


def first(message: bytes, *path: int) -> Any:
    """Return the first value at a path of field numbers, or ``None`` if it is absent."""
    for number in path:
        if not (values := fields(message)[number]):
            return None
        message = values[0]
    return message


def _varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 0x7F:
        encoded.append(value & 0x7F | 0x80)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def _read_varint(message: bytes, at: int) -> tuple[int, int]:
    value = shift = 0
    while (byte := message[at]) > 0x7F:
        value |= (byte & 0x7F) << shift
        at, shift = at + 1, shift + 7
    return value | byte << shift, at + 1
