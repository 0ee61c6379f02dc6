"""The state of a replicated dictionary, with the three functions that a replica needs, and its writes."""

from __future__ import annotations

import enum
import hashlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator, KeysView, Mapping
from io import BytesIO
from itertools import chain
from typing import Any

import msgpack

from vsync.errors import MessageTooLarge
from vsync.ipc.channel import report


class _Missing(enum.Enum):
    """A marker that is used in place of a value when a key is absent from a replicated dictionary."""

    MISSING = "MISSING"

    def __repr__(self) -> str:
        return "vsync.MISSING"

    __str__ = __repr__


MISSING = _Missing.MISSING  #: Used in place of a value when a key is absent from a replicated dictionary.

#: No msgpack value begins with this byte. The writes are stored in the log, so their format is fixed.
_BULK = 0xC1
_UPDATE = bytes([_BULK, 0])  #: followed by any number of writes of ``change``, for distinct keys
CLEAR = bytes([_BULK, 1])  #: the write that removes all keys
_QUOTED = 100  #: characters of a key in an error
_PAIR, _NIL = 0x92, 0xC0  # in msgpack

Key = str | bytes | int
_KEYS = (str, bytes, int)
OnChange = Callable[[Key, Any, Any], object]  #: takes the key, its old value and its new one
Source = Mapping[Any, Any] | Iterable[tuple[Key, Any]]  #: the entries for ``update``

#: Making a packer takes longer than packing. Threads may share this one for values that run no Python code in it.
_pack_plain: Callable[[Any], bytes] = (
    msgpack.Packer().pack if "_cmsgpack" in repr(msgpack.Packer) else msgpack.packb
)


class FrozenChunks:
    """A result of ``save`` that no later write changes, so it can be consumed while writes are applied."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks

    def __iter__(self) -> Iterator[bytes]:
        return self._chunks


class Entries:
    """Values are kept packed: no program can change one by accident, and a copy of all is cheap."""

    def __init__(self, on_change: OnChange | None = None) -> None:
        self._packed: dict[Key, bytes] = {}
        self.staged: Entries | None = None
        self.is_loaded = False
        self.on_change = on_change
        #: While the dictionary opens, because ``on_change`` may use the variable to which it is yet to be assigned.
        self.is_muted = False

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

    def estimated_size(self) -> int:
        """Return about how many bytes ``save`` would have. It takes no step in Python for each key."""
        packed = self._packed
        return sum(map(len, packed.values())) + len(msgpack.packb(list(packed))) + 3 * len(packed)

    def change_if_unchanged(self, key: Key, expected: Any, value: Any) -> bytes | None:
        """As ``change_if``, for two values that do not fit into one write: it has a digest of this copy's value.

        Return ``None`` if that value is not the expected one. The write is a list of one item.
        """
        old = self._packed.get(_checked(key))
        return _pack_plain([(_storable(key), _pack(value), _digest(old))]) if _equal(old, _pack(expected)) else None

    def apply(self, write: bytes) -> bool:
        """Do a write. Return whether the key was there, or for a conditional one whether its value was expected."""
        if self.staged is not None:
            return self.staged.apply(write)
        if write[0] == _BULK:
            self._replace({}) if write == CLEAR else self._update(write)
            return True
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

    def _update(self, write: bytes) -> None:
        """Other threads read ``_packed`` without a mutex, so it changes in a single step."""
        if not write.startswith(_UPDATE):
            raise ValueError("unknown kind of write")
        new = dict(msgpack.Unpacker(BytesIO(write[len(_UPDATE) :])))
        old = {key: self._packed.get(key) for key in new} if self.on_change is not None else {}
        deleted = [key for key, packed in new.items() if packed is None]
        # The builtins call each other, so no other thread and no signal handler runs between these changes.
        deque(chain(map(self._packed.update, [new]), map(self._packed.pop, deleted)), maxlen=0)
        for key, packed in old.items():
            self._tell(key, packed, new[key])

    def save(self) -> FrozenChunks:
        """Return the state as of now. It is packed while it is stored."""
        packed = (self if self.staged is None else self.staged)._packed.copy()
        return FrozenChunks(map(msgpack.Packer().pack, packed.items()))

    def load(self, state: bytes) -> None:
        """Replace the state, and tell of each difference."""
        packed = {row[0]: row[1] for row in msgpack.Unpacker(BytesIO(state))}
        (self if self.staged is None else self.staged)._replace(packed)

    def stage(self) -> None:
        """Hide the next checkpoint and its log until ``publish``, so that the program never sees their history."""
        self.staged = Entries()

    def publish(self) -> None:
        """Show what has been staged, if anything."""
        if self.staged is not None:
            self._replace(self.staged._packed)
            self.staged = None

    def _replace(self, packed: dict[Key, bytes]) -> None:
        old, self._packed, self.is_loaded = self._packed, packed, True
        for key in old | self._packed if self.on_change is not None else ():
            self._tell(key, old.get(key), self._packed.get(key))

    def unmute(self) -> None:
        """Tell of all entries that have arrived while it was muted."""
        self.is_muted = False
        for key, packed in self._packed.items() if self.on_change is not None else ():
            self._tell(key, None, packed)

    def tell_since(self, earlier: Mapping[Key, Any]) -> None:
        """Tell of each key whose value differs from its ``earlier`` one."""
        for key, value in earlier.items():
            self._tell(key, _pack(value), self._packed.get(key))

    def _tell(self, key: Key, old: bytes | None, new: bytes | None) -> None:
        try:
            on_change = self.on_change  # another thread may remove it
            if old != new and on_change is not None and not self.is_muted:
                on_change(key, _unpack(old), _unpack(new))
        except Exception as error:  # noqa: BLE001 - it is not the writer's error, and must not make this copy differ
            report(error)


def change(key: Key, value: Any) -> bytes:
    """Return the write that sets a key, or deletes it if ``value`` is ``MISSING``. Raises ``TypeError``."""
    return _pack_plain((_storable(key), _pack(value)))


def change_if(key: Key, expected: Any, value: Any) -> bytes:
    """As ``change``, if the key has a value that equals ``expected``."""
    return _pack_plain((_storable(key), _pack(value), _pack(expected)))


def changes(entries: Mapping[Key, Any], limit: int) -> bytes | None:
    """Return the one write that does ``change`` for all entries, in their order, or ``None`` without entries.

    Raises ``TypeError``, and ``MessageTooLarge`` if it would have more than ``limit`` bytes.
    """
    writes = [_UPDATE] if len(entries) > 1 else []
    size = sum(map(len, writes))
    for key, value in entries.items():
        writes.append(change(key, value))
        if (size := size + len(writes[-1])) > limit:  # before the rest is encoded
            raise MessageTooLarge(
                f"this update has more than {limit} bytes, which is all that can be written atomically; "
                "split it into several calls if other members may see it half done"
            )
    return b"".join(writes) or None


def update_arguments(source: Any, keywords: dict[str, Any], timeout: object) -> dict[Key, Any]:
    """Return the entries of a call to ``update``. ``source`` is ``None`` if the call has none.

    ``update(retries=3, timeout=30)`` looks like two entries, so it must not silently set only one.
    """
    if timeout is not None and (keywords or source is None):
        raise TypeError("timeout= could be a key or a time limit here; pass the entries as a mapping")
    return dict(() if source is None else source, **keywords)


def only_removes(write: bytes) -> bool:
    """True if a write sets no key. A dictionary above its limit still needs these."""
    if write[0] == _BULK:
        return write == CLEAR or all(new is None for _, new in msgpack.Unpacker(BytesIO(write[len(_UPDATE) :])))
    if write[0] == _PAIR and write[-1] != _NIL:  # the usual write is not unpacked
        return False
    row = msgpack.unpackb(write)
    return (row[0] if len(row) == 1 else row)[1] is None


def _equal(one: bytes | None, other: bytes | None) -> bool:
    return bool(one == other or _unpack(one) == _unpack(other))


def _digest(packed: bytes | None) -> bytes:
    return hashlib.sha256(packed or b"").digest()


def _checked(key: Key) -> Key:
    if not isinstance(key, _KEYS):
        raise TypeError(f"a key must be text, bytes or an integer, not {type(key).__name__}")
    return key


def _storable(key: Key) -> Key:
    if isinstance(key, int) and not -(1 << 63) <= key < 1 << 64:
        raise TypeError(f"an integer key must fit into 64 bits, and this one has {key.bit_length()}; use text")
    return _checked(key)


def absent(key: Key) -> KeyError:
    """Return the error for a key that does not exist."""
    return _LongKeyError(key) if isinstance(key, str | bytes) and len(key) > _QUOTED else KeyError(key)


class _LongKeyError(KeyError):
    """Has the whole key, but quotes only its start."""

    def __str__(self) -> str:
        return f"{self.args[0][:_QUOTED]!r}..."

    def __repr__(self) -> str:
        return f"KeyError({self})"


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
