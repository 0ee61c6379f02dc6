"""The state of a replicated dictionary, with the three functions that a replica needs.

A checkpoint is a sequence of msgpack pairs: each key with its packed value. If there are claims, a pair of nil and
their rows comes first.

Only the replica's thread changes the state. Other threads read it without a mutex (``vsync.ipc.reply``), and must
never see half of a write. So each write changes ``_packed`` in one step that no other thread can interrupt. The
index needs further steps, during which ``_edits`` is odd, and a reader of the index repeats if that has changed.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Iterator, KeysView, Mapping
from io import BytesIO
from itertools import chain
from typing import Any

import msgpack

from vsync.ipc.channel import report
from vsync.replicas import writes
from vsync.replicas.claims import Claim, Claims
from vsync.replicas.key_index import KeyIndex
from vsync.replicas.subscriptions import Subscription, Subscriptions
from vsync.replicas.values import (
    Key,
    OnChange,
    Packed,
    Prefix,
    are_equal,
    checked_key,
    digest,
    pack,
    unpack,
    unpack_all,
)

ATTEMPTS = 3  #: of a reader with the index, before it sorts a copy of its own
EDIT_S = 0.0001  #: for which a reader lets the replica's thread continue with the index


class FrozenChunks:
    """A result of ``save`` that no later write changes, so it can be consumed while writes are applied."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks

    def __iter__(self) -> Iterator[bytes]:
        return self._chunks


class Entries:
    """Values are kept packed: no program can change one by accident, and a copy of all is cheap."""

    def __init__(self, on_change: OnChange | None = None) -> None:
        self._packed: dict[Key, Packed] = {}  # no value is ``None``
        self._index = KeyIndex()
        self._edits = 0
        self.claims = Claims()
        self.subscriptions = Subscriptions()
        self.staged: Entries | None = None
        self.is_loaded = False
        self.on_change = on_change
        #: While the dictionary opens, because ``on_change`` may use the variable to which it is yet to be assigned.
        self.is_muted = False

    # -- reading, for any thread

    def packed(self, key: Key) -> Packed:
        """Return a value as it is stored."""
        return self._packed.get(checked_key(key))

    def get(self, key: Key, default: Any = None) -> Any:
        """Return a value."""
        packed = self._packed.get(checked_key(key))
        return default if packed is None else unpack(packed)

    def copy(self, prefix: Prefix = None) -> dict[Key, Any]:
        """Return the keys and their values."""
        return unpack_all(self._select(prefix))

    def keys(self, prefix: Prefix = None) -> KeysView[Key]:
        """Return the keys."""
        return self._select(prefix).keys()

    def _select(self, prefix: Prefix) -> dict[Key, Packed]:
        if prefix is None:
            return self._packed.copy()
        for _ in range(ATTEMPTS):
            edits = self._edits
            keys = self._index.starting_with(prefix)
            found = dict(zip(keys, map(self._packed.get, keys), strict=True))  # one step, like a write
            if edits == self._edits and edits % 2 == 0:
                return found
            time.sleep(EDIT_S)
        whole = self._packed.copy()  # with many matches, each attempt takes long enough to meet a write
        return {key: whole[key] for key in KeyIndex(whole).starting_with(prefix)}

    def __contains__(self, key: Key) -> bool:
        return checked_key(key) in self._packed

    def __len__(self) -> int:
        return len(self._packed)

    # -- writes

    def apply(self, write: bytes) -> Any:
        """Do a write. Return whether the key was there, or for a conditional one whether its values were expected.

        A guarded write returns ``None`` if it is refused, and a claim returns the tokens that refuse it.
        """
        if self.staged is not None:
            return self.staged.apply(write)
        if write[0] == writes.BULK:
            return self._apply_bulk(write)
        row = msgpack.unpackb(write)
        has_digest = len(row) == 1
        key, new, *expected = row[0] if has_digest else row
        old = self._packed.get(key)
        if expected:
            is_expected = digest(old) == expected[0] if has_digest else are_equal(old, expected[0])
            if not is_expected:
                return False
        if new is None or old is None:
            self._change_key(key, old, new)
        else:
            self._packed[key] = new
        if self.on_change is not None or self.subscriptions.by_prefix:
            self._announce({key: old}, {key: new})
        return bool(expected) or old is not None

    def _apply_bulk(self, write: bytes) -> Any:
        match write[: writes.HEAD_BYTES]:
            case writes.UPDATE:
                self._change(writes.pairs_of(write))
            case writes.CLEAR:
                self._replace({}, KeyIndex())
            case writes.COMMIT:
                expected, new = writes.fields_of(write)
                if not all(are_equal(self._packed.get(key), packed) for key, packed in expected):
                    return False
                self._change(dict(new))
            case writes.CLEAR_PREFIX:
                self._clear(writes.fields_of(write))
            case writes.CLAIM:
                block, claims = writes.fields_of(write)
                return self.claims.claim(block, list(map(Claim._make, claims)))
            case writes.RELEASE:
                self.claims.release(writes.fields_of(write))
            case writes.GUARDED:
                block, inner = writes.fields_of(write)
                return self.apply(inner) if self.claims.use(block) else None
            case _:
                raise ValueError("unknown kind of write")
        return True

    def _change_key(self, key: Key, old: Packed, new: Packed) -> None:
        """Like ``_change``, for one key that comes or goes. That takes a third of the time."""
        self._edits += 1
        try:
            if new is not None:
                self._packed[key] = new
                self._index.add(key)
            elif old is not None:
                del self._packed[key]
                self._index.remove(key)
        finally:
            self._edits += 1

    def _change(self, new: dict[Key, Packed]) -> None:
        packed = self._packed
        old = dict(zip(new, map(packed.get, new), strict=True))
        deleted = [key for key, value in new.items() if value is None]
        come_or_go = [key for key, value in new.items() if (value is None) != (old[key] is None)]
        self._edits += bool(come_or_go)
        try:
            # The builtins call each other, so no other thread and no signal handler runs between these changes.
            deque(chain(map(packed.update, [new]), map(packed.pop, deleted)), maxlen=0)
            for key in come_or_go:
                self._index.add(key) if old[key] is None else self._index.remove(key)
        finally:
            self._edits += bool(come_or_go)
        self._announce(old, new)

    def _clear(self, prefix: str | bytes) -> None:
        """Like ``_change``. No limit of a write bounds these keys, so none takes a step in Python."""
        keys = self._index.starting_with(prefix)
        self._edits += 1
        try:
            values = list(map(self._packed.pop, keys))
            self._index.remove_all(prefix)
        finally:
            self._edits += 1
        if self.on_change is not None or self.subscriptions.by_prefix:
            self._announce(dict(zip(keys, values, strict=True)), dict.fromkeys(keys))

    def _replace(self, packed: dict[Key, Packed], index: KeyIndex) -> None:
        before = self._packed
        self._edits += 1
        self._packed, self._index, self.is_loaded = packed, index, True
        self._edits += 1
        if self.on_change is not None or self.subscriptions.by_prefix:
            keys = [key for key in before | packed if before.get(key) != packed.get(key)]
            self._announce({key: before.get(key) for key in keys}, {key: packed.get(key) for key in keys})

    # -- checkpoints

    def estimated_size(self) -> int:
        """Return about how many bytes ``save`` would have. It takes no step in Python for each key."""
        values = sum(map(len, filter(None, self._packed.values())))
        return values + len(msgpack.packb((list(self._packed), self.claims.save()))) + 3 * len(self._packed)

    def save(self) -> FrozenChunks:
        """Return the state as of now. It is packed while it is stored."""
        newest = self if self.staged is None else self.staged
        claims = [(None, newest.claims.save())] if newest.claims else []
        return FrozenChunks(map(msgpack.Packer().pack, chain(claims, newest._packed.copy().items())))

    def load(self, state: bytes) -> None:
        """Replace the state, and tell of each difference."""
        packed = {row[0]: row[1] for row in msgpack.Unpacker(BytesIO(state))}
        newest = self if self.staged is None else self.staged
        newest.claims = Claims(packed.pop(None, ()))
        newest._replace(packed, KeyIndex(packed))

    def stage(self) -> None:
        """Hide the next checkpoint and its log until ``publish``, so that the program never sees their history."""
        self.staged = Entries()

    def publish(self) -> None:
        """Show what has been staged, if anything."""
        if self.staged is not None:
            self.claims = self.staged.claims
            self._replace(self.staged._packed, self.staged._index)
            self.staged = None

    # -- telling the program

    def subscribe(self, subscription: Subscription) -> None:
        """Begin a watch, unless it has begun."""
        if not subscription.has_begun:
            self.subscriptions.begin(subscription, self._select(subscription.prefix))

    def unmute(self) -> None:
        """Tell of all entries that have arrived while it was muted."""
        self.is_muted = False
        for key, packed in self._packed.items() if self.on_change is not None else ():
            self._tell(key, None, packed)

    def tell_since(self, earlier: Mapping[Key, Any]) -> None:
        """Tell of each key whose value differs from its ``earlier`` one."""
        for key, value in earlier.items():
            self._tell(key, pack(value), self._packed.get(key))

    def _announce(self, old: Mapping[Key, Packed], new: Mapping[Key, Packed]) -> None:
        if self.subscriptions.by_prefix:
            self.subscriptions.publish(old, new)
        for key, before in old.items() if self.on_change is not None else ():
            self._tell(key, before, new[key])

    def _tell(self, key: Key, old: Packed, new: Packed) -> None:
        try:
            on_change = self.on_change  # another thread may remove it
            if old != new and on_change is not None and not self.is_muted:
                on_change(key, unpack(old), unpack(new))
        except Exception as error:  # noqa: BLE001 - it is not the writer's error, and must not make this copy differ
            report(error)
