"""The rows of the store ``facts`` (``dlm.table.facts``), for those who get them from a file or a request.

Every member decides with ``is_portion`` whether an INSTALL is garbage. So it must accept the same in all releases.
"""

from __future__ import annotations

import hashlib
from typing import Any, NamedTuple

import msgpack

from dlm.protocol.arguments import MAX_DELAY_MS, MAX_NAME, MAX_SPACE_NAME, MAX_VALUE_LIMIT, VALUE_LIMIT
from vsync.helpers.shapes import either, fits, unpacked

PORTION_ROWS = 256  #: in one INSTALL, so that a member applies it within a turn
PORTION_BYTES = 72 << 10  #: of their keys and rows. The largest row fits.
DIGEST_BYTES = 8

#: Why a row was not installed.
BUSY, CHANGED, CLOSING, KEPT = "busy", "changed", "closing", "kept"
NO_SPACE, TOO_LONG, TOO_MANY, UNCERTAIN = "no_space", "too_long", "too_many", "uncertain"

USERS = range(1 << 32)
_ACCOUNTS = range(4 << 32)  # see ``dlm.table.grants.pins``
_OPTIONS = bool, range(MAX_DELAY_MS + 1), bool, bool
_SPACE = USERS, USERS, range(0o1000), range(1, MAX_VALUE_LIMIT + 1), _OPTIONS
_DEFAULT = b"default"
_DEFAULT_OWNERSHIP = 0, 0, 0o666, VALUE_LIMIT  # a copy of the table does not contain it, so it cannot change
_PORTION = [(bytes, either(bytes, None))]


class SpaceRow(NamedTuple):
    """A lockspace. Its key is its name."""

    uid: int
    gid: int
    permissions: int
    value_limit: int
    options: tuple[bool, int, bool, bool]  #: ``dlm.table.lockspace_options.Options``


class PinRow(NamedTuple):
    """A pinned name."""

    account: int
    value: bytes


def packed(row: SpaceRow | PinRow) -> bytes:
    """Return a row as the store has it."""
    data: bytes = msgpack.packb(row)
    return data


def read(key: bytes, row: bytes | None) -> SpaceRow | PinRow | None:
    """Return a row, or ``None`` for the removal of a pin. Raises ``ValueError`` unless an operator may install it.

    The row of the doubt is refused, because its name is empty.
    """
    space, is_pin, name = key.partition(b"\0")
    space.decode()  # raises unless it is text
    if len(space) > MAX_SPACE_NAME or not key or (is_pin and space == _DEFAULT):
        raise ValueError("its key names no lockspace")
    if not is_pin:
        if row is None:
            raise ValueError("a lockspace cannot be removed in this way")
        found = SpaceRow(*unpacked(row, _SPACE))
        if key == _DEFAULT and found[:-1] != _DEFAULT_OWNERSHIP:
            raise ValueError("only the options of the lockspace default can change")
        return found
    if not 1 <= len(name) <= MAX_NAME:
        raise ValueError(f"a name must have 1..{MAX_NAME} bytes")
    pin = None if row is None else PinRow(*unpacked(row, (_ACCOUNTS, bytes)))
    if pin is not None and len(pin.value) > MAX_VALUE_LIMIT:
        raise ValueError(f"a value must have at most {MAX_VALUE_LIMIT} bytes")
    return pin


def digest(row: bytes | None) -> bytes:
    """Return what an INSTALL names instead of a row that it expects to replace."""
    return hashlib.sha256(row or b"").digest()[:DIGEST_BYTES]


def are_digests(value: Any) -> bool:
    """True for what one INSTALL may expect."""
    return (
        fits(value, [lambda each: type(each) is bytes and len(each) == DIGEST_BYTES]) and len(value) <= PORTION_ROWS
    )


def size_of(key: bytes, row: bytes | None) -> int:
    """Return what a row counts towards ``PORTION_BYTES``."""
    return len(key) + len(row or b"")


def is_portion(rows: Any) -> bool:
    """True for a list of keys and rows that one INSTALL may carry."""
    if type(rows) not in (tuple, list) or len(rows) > PORTION_ROWS or not fits(rows, _PORTION):
        return False
    if sum(size_of(*each) for each in rows) > PORTION_BYTES:
        return False
    try:
        for each in rows:
            read(*each)
    except ValueError:
        return False
    return True
