"""The state of a replicated dictionary, with the three functions that a replica needs, and its writes."""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Callable, Iterator, KeysView
from io import BytesIO
from typing import Any

import msgpack

from vsync.ipc.channel import report

__all__ = ["DIGEST_VERSION", "MISSING", "Entries", "Key", "OnChange", "change", "change_if"]


class _Missing(enum.Enum):
    """A marker that is used in place of a value when a key is absent from a replicated dictionary."""

    MISSING = "MISSING"

    def __repr__(self) -> str:
        return "vsync.MISSING"

    __str__ = __repr__


MISSING = _Missing.MISSING  #: Used in place of a value when a key is absent from a replicated dictionary.

DIGEST_VERSION = 1  #: the version of a dictionary's replica that knows ``Entries.change_if_unchanged``

Key = str | bytes | int
_KEYS = (str, bytes, int)
OnChange = Callable[[Key, Any, Any], object]  #: takes the key, its old value and its new one

#: Making a packer takes longer than packing. Threads may share this one for values that run no Python code in it.
_pack_plain: Callable[[Any], bytes] = (
    msgpack.Packer().pack if "_cmsgpack" in repr(msgpack.Packer) else msgpack.packb
)


class Entries:
    """Values are kept packed: no program can change one by accident, and a copy of all is cheap."""

    def __init__(self, on_change: OnChange | None = None) -> None:
        self._packed: dict[Key, bytes] = {}
        self.on_change = on_change

    def get(self, key: Key, default: Any = None) -> Any:
        """Return a value."""
        packed = self._packed.get(_checked(key))
        return default if packed is None else _unpack(packed)

    def copy(self) -> dict[Key, Any]:
        """Return all keys and values."""
        return {key: _unpack(packed) for key, packed in self._packed.copy().items()}

    def keys(self) -> KeysView[Key]:
        """Return all keys."""
        return self._packed.copy().keys()

    def __contains__(self, key: Key) -> bool:
        return _checked(key) in self._packed

    def __len__(self) -> int:
        return len(self._packed)

    def change_if_unchanged(self, key: Key, expected: Any, value: Any) -> bytes | None:
        """As ``change_if``, for two values that do not fit into one write: it has a digest of this copy's value.

        Return ``None`` if that value is not the expected one. The write is a list of one item, so a member without
        ``DIGEST_VERSION`` cannot mistake it for another kind.
        """
        old = self._packed.get(_checked(key))
        return _pack_plain([(key, _pack(value), _digest(old))]) if _equal(old, _pack(expected)) else None

    def apply(self, write: bytes) -> bool:
        """Do a write. Return whether the key was there, or for a conditional one whether its value was expected."""
        row = msgpack.unpackb(write)
        has_digest = len(row) == 1
        key, new, *expected = row[0] if has_digest else row
        old = self._packed.get(key)
        if expected:
            is_expected = _digest(old) == expected[0] if has_digest else _equal(old, expected[0])
            if not is_expected:
                return False
        if new is None:
            self._packed.pop(key, None)
        else:
            self._packed[key] = new
        if self.on_change is not None:
            self._tell(key, old, new)
        return bool(expected) or old is not None

    def save(self) -> Iterator[bytes]:
        """Return the state as of now. It is packed while it is sent."""
        return map(msgpack.Packer().pack, self._packed.copy().items())

    def load(self, state: bytes) -> None:
        """Replace the state, and tell of each difference."""
        old, self._packed = self._packed, {row[0]: row[1] for row in msgpack.Unpacker(BytesIO(state))}
        for key in old | self._packed if self.on_change is not None else ():
            self._tell(key, old.get(key), self._packed.get(key))

    def _tell(self, key: Key, old: bytes | None, new: bytes | None) -> None:
        try:
            if old != new and (on_change := self.on_change) is not None:  # another thread may remove it
                on_change(key, _unpack(old), _unpack(new))
        except Exception as error:  # noqa: BLE001 - it is not the writer's error, and must not make this copy differ
            report(error)


def change(key: Key, value: Any) -> bytes:
    """Return the write that sets a key, or deletes it if ``value`` is ``MISSING``. Raises ``TypeError``."""
    return _pack_plain((_checked(key), _pack(value)))


def change_if(key: Key, expected: Any, value: Any) -> bytes:
    """As ``change``, if the key has a value that equals ``expected``."""
    return _pack_plain((_checked(key), _pack(value), _pack(expected)))


def _equal(one: bytes | None, other: bytes | None) -> bool:
    return bool(one == other or _unpack(one) == _unpack(other))


def _digest(packed: bytes | None) -> bytes:
    return hashlib.sha256(packed or b"").digest()


def _checked(key: Key) -> Key:
    if not isinstance(key, _KEYS):
        raise TypeError(f"a key must be text, bytes or an integer, not {type(key).__name__}")
    return key


def _pack(value: Any) -> bytes | None:
    if value is MISSING:
        return None
    if type(value) is bytes:
        return _pack_plain(value)
    try:
        packed: bytes = msgpack.packb(value)
        if isinstance(value, dict | list | tuple):
            _unpack(packed)  # a tuple as the key of a dict would come back as a list
    except (TypeError, ValueError, OverflowError) as error:
        kinds = "None, booleans, 64-bit numbers, text, bytes, and lists and dicts of these"
        raise TypeError(f"this value cannot be stored ({error}); use {kinds}") from None
    return packed


def _unpack(packed: bytes | None) -> Any:
    return MISSING if packed is None else msgpack.unpackb(packed, strict_map_key=False)
