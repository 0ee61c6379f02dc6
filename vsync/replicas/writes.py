"""The writes of a replicated dictionary. They are stored in its log, so their format is fixed.

Each VALUE is packed, or nil for an absent key. A write about one key is a list in msgpack::

    [KEY, VALUE]                set or delete
    [KEY, VALUE, EXPECTED]      the same, if the key has an equal value
    [[KEY, VALUE, DIGEST]]      the same, if its value has this digest

Any other write begins with the byte ``BULK``, with which no msgpack value begins, and with the byte of its kind::

    UPDATE        any number of [KEY, VALUE], for distinct keys
    CLEAR         nothing
    COMMIT        [[[KEY, EXPECTED], ...], [[KEY, VALUE], ...]]
    CLEAR_PREFIX  PREFIX
    CLAIM         [BLOCK, [[SPACE, NAME, TOKEN, REPLACED TOKEN or nil], ...]]; see ``vsync.replicas.claims``
    RELEASE       BLOCK
    GUARDED       [BLOCK, another write]

The library of 0.7.0 knows no kind after CLEAR. Those have ``VERSION``, so it refuses a dictionary that has one.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from io import BytesIO
from typing import Any

import msgpack

from vsync.errors import MessageTooLarge
from vsync.replicas.claims import Claim
from vsync.replicas.values import Key, Packed, digest, pack, pack_plain, storable_key

VERSION = 1  #: of a dictionary's member, and of its newer kinds of write
BULK = 0xC1
UPDATE, CLEAR, COMMIT, CLEAR_PREFIX, CLAIM, RELEASE, GUARDED = (bytes([BULK, kind]) for kind in range(7))
HEAD_BYTES = 2
GUARD_BYTES = 32  #: that ``guarded`` adds to a write, at most
_PAIR, _NIL = 0x92, 0xC0  # in msgpack


def change(key: Key, value: Any) -> bytes:
    """Return the write that sets a key, or deletes it if ``value`` is ``MISSING``. Raises ``TypeError``."""
    return pack_plain((storable_key(key), pack(value)))


def change_if(key: Key, expected: Any, value: Any) -> bytes:
    """As ``change``, if the key has a value that equals ``expected``."""
    return pack_plain((storable_key(key), pack(value), pack(expected)))


def change_if_still(key: Key, old: Packed, value: Any) -> bytes:
    """As ``change``, if the key has exactly this packed value. Only the new value counts for the size."""
    return pack_plain([(storable_key(key), pack(value), digest(old))])


def changes(entries: Mapping[Key, Any], limit: int) -> bytes | None:
    """Return the one write that does ``change`` for all entries, in their order, or ``None`` without entries.

    Raises ``TypeError``, and ``MessageTooLarge`` if it would have more than ``limit`` bytes.
    """
    head = UPDATE if len(entries) > 1 else b""
    return head + _pairs(entries, limit, len(head)) or None


def commit(entries: Mapping[Key, Any], expected: Mapping[Key, Any], limit: int) -> bytes:
    """As ``changes``, if all ``expected`` keys have equal values."""
    header = msgpack.Packer().pack_array_header
    head = COMMIT + header(2) + header(len(expected)) + _pairs(expected, limit, 0) + header(len(entries))
    return bytes(head + _pairs(entries, limit, len(head)))


def _pairs(entries: Mapping[Key, Any], limit: int, size: int) -> bytes:
    pairs = []
    for key, value in entries.items():
        pairs.append(change(key, value))
        if (size := size + len(pairs[-1])) > limit:  # before the rest is encoded
            raise MessageTooLarge(
                f"these entries have more than {limit} bytes, which is all that can be written atomically; "
                "split them into several calls if other members may see them half done"
            )
    return b"".join(pairs)


def clear(prefix: str | bytes | None) -> bytes:
    """Return the write that deletes all keys, or those with a prefix."""
    return CLEAR if prefix is None else CLEAR_PREFIX + pack_plain(prefix)


def claim(block: bytes, claims: Iterable[Claim]) -> bytes:
    """Return the write that stores the claims of a guarded block."""
    return CLAIM + pack_plain((block, list(claims)))


def release(block: bytes) -> bytes:
    """Return the write that removes them."""
    return RELEASE + pack_plain(block)


def guarded(block: bytes, write: bytes) -> bytes:
    """Return a write that counts only while they are stored."""
    return GUARDED + pack_plain((block, write))


def version_of(write: bytes) -> int:
    """Return the version that a member needs for a write."""
    return VERSION if write[0] == BULK and write[:HEAD_BYTES] > CLEAR else 0


def pairs_of(update: bytes) -> dict[Key, Packed]:
    """Return the entries of an UPDATE."""
    return dict(msgpack.Unpacker(BytesIO(update[HEAD_BYTES:])))


def fields_of(write: bytes) -> Any:
    """Return what follows the kind of a write that is newer than CLEAR."""
    return msgpack.unpackb(write[HEAD_BYTES:], use_list=False)


def only_removes(write: bytes) -> bool:
    """True if a write sets no key. A dictionary above its limit still needs these, and the claims for them."""
    if write[0] == _PAIR and write[-1] != _NIL:  # the usual write is not unpacked
        return False
    if write[0] != BULK:
        row = msgpack.unpackb(write)
        return (row[0] if len(row) == 1 else row)[1] is None
    kind = write[:HEAD_BYTES]
    if kind == GUARDED:
        return only_removes(fields_of(write)[1])
    new = pairs_of(write) if kind == UPDATE else dict(fields_of(write)[1]) if kind == COMMIT else {}
    return not any(new.values())
