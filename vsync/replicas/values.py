"""The keys and values of a replicated dictionary: which ones it takes, and how they are packed and compared."""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Callable, Iterable, Mapping
from typing import Any

import msgpack


class _Missing(enum.Enum):
    """A marker that is used in place of a value when a key is absent from a replicated dictionary."""

    MISSING = "MISSING"

    def __repr__(self) -> str:
        return "vsync.MISSING"

    __str__ = __repr__


MISSING = _Missing.MISSING  #: Used in place of a value when a key is absent from a replicated dictionary.

Key = str | bytes | int
Prefix = str | bytes | None  #: selects the keys of the same type that begin with it. ``None`` selects all keys
Packed = bytes | None  #: a value in msgpack, or ``None`` for an absent key
OnChange = Callable[[Key, Any, Any], object]  #: takes the key, its old value and its new one
Source = Mapping[Any, Any] | Iterable[tuple[Key, Any]]  #: the entries for ``update``

_KEYS = (str, bytes, int)
_QUOTED = 100  #: characters of a key in an error

#: Making a packer takes longer than packing. Threads may share this one for values that run no Python code in it.
pack_plain: Callable[[Any], bytes] = msgpack.Packer().pack if "_cmsgpack" in repr(msgpack.Packer) else msgpack.packb


def checked_key(key: Key) -> Key:
    """Return a key that is to be read. Raises ``TypeError``."""
    if not isinstance(key, _KEYS):
        raise TypeError(f"a key must be text, bytes or an integer, not {type(key).__name__}")
    return key


def storable_key(key: Key) -> Key:
    """Return a key that is to be written. Raises ``TypeError``."""
    if isinstance(key, int) and not -(1 << 63) <= key < 1 << 64:
        raise TypeError(f"an integer key must fit into 64 bits, and this one has {key.bit_length()}; use text")
    return checked_key(key)


def checked_prefix(prefix: Prefix) -> Prefix:
    """Return a prefix with the exact type of the stored keys. Raises ``TypeError``."""
    if not isinstance(prefix, str | bytes | None):
        raise TypeError(f"a prefix must be text or bytes, not {type(prefix).__name__}")
    exact: Prefix = msgpack.unpackb(pack_plain(prefix))
    return exact


def absent(key: Key) -> KeyError:
    """Return the error for a key that does not exist."""
    return _LongKeyError(key) if isinstance(key, str | bytes) and len(key) > _QUOTED else KeyError(key)


class _LongKeyError(KeyError):
    """Has the whole key, but quotes only its start."""

    def __str__(self) -> str:
        return f"{self.args[0][:_QUOTED]!r}..."

    def __repr__(self) -> str:
        return f"KeyError({self})"


def pack(value: Any) -> Packed:
    """Return a value as it is stored. Raises ``TypeError``."""
    if value is MISSING:
        return None
    if type(value) is bytes:
        return pack_plain(value)
    try:
        packed: bytes = msgpack.packb(value)
        if isinstance(value, dict | list | tuple):
            unpack(packed)  # a tuple as the key of a dict would come back as a list
    except (TypeError, ValueError, OverflowError) as error:
        kinds = "None, booleans, 64-bit numbers, text, bytes, and lists and dicts of these"
        raise TypeError(f"this value cannot be stored ({error}); use {kinds}") from None
    return packed


def unpack(packed: Packed) -> Any:
    """Reverse ``pack``. Each call returns a new copy."""
    return MISSING if packed is None else msgpack.unpackb(packed, strict_map_key=False)


def unpack_all(entries: Mapping[Key, Packed]) -> dict[Key, Any]:
    """Return entries as programs get them."""
    return {key: unpack(packed) for key, packed in entries.items()}


def are_equal(one: Packed, other: Packed) -> bool:
    """Compare like Python, for which the order within a ``dict`` does not matter."""
    return bool(one == other or unpack(one) == unpack(other))


def digest(packed: Packed) -> bytes:
    """Return what stands for a value in a condition, whatever its size."""
    return hashlib.sha256(packed or b"").digest()
