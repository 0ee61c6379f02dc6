"""All states of the cluster. The catalog is a function of the ordered messages, so it is equal at equal positions.

That includes which blocks exist: a checkpoint frees older ones at its own position, at every node. A node may do so
before the checkpoint is confirmed, because its copy is complete in itself, and is replaced as a whole if it does
not continue. The rows::

    "g"             the ring since which nothing was lost, and why states may be missing from before
    "s" NAME        a ``State``
    "b" KEY         a block: the name of its state, its owner, and its place among that owner's blocks
    "p" NAME        a ``Past``
    "l"             the ``SharedLimits``, if an operator has set any
    "v" NAME        the copies from before a loss that were seen when it ended

Release 0.7.0 ignores the last kind, and does not pass it on. No other row depends on it, and without it a member
only keeps a copy that it could have given up.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

import msgpack

from vsync.errors import RequestFailed
from vsync.helpers.shapes import COUNT, unpacked
from vsync.services.groups.access import Access
from vsync.services.states.extents import EXTENT, Extent, furthest
from vsync.services.states.limits import SharedLimits
from vsync.services.states.messages import ACCEPT, NOWHERE, PLACE, Message, Place
from vsync.services.states.state import LOG, Checkpoint, State
from vsync.services.states.usage import Usage
from vsync.store.blocks import KEY_BYTES, key_of

# All members must have the same values.
TAIL_BYTES = 16 << 10  #: The tail is part of a row that each write replaces, so a longer one becomes a block.
WRITERS_KEPT = 256
PASTS_KEPT = 10_000

KINDS = GLOBAL, STATE, BLOCK, PAST, LIMITS, SEEN = b"g", b"s", b"b", b"p", b"l", b"v"
#: Reasons for doubt, beside those of ``vsync.store.copies``.
USED, TOO_MANY_USED = "used", "too_many_used"

#: For ``Catalog.take_row``, in such an order that each block has its state at any time. ``None`` deletes a row.
Changes = Iterator[tuple[bytes, bytes | None]]
_K = TypeVar("_K")
_V = TypeVar("_V")


class Past(NamedTuple):
    """What is known about a name apart from its state."""

    used: Place = NOWHERE  #: the last time that libraries of 0.6.0 are known to have had a state of that name
    cleared: Place = NOWHERE  #: An import, ``resume`` or a deletion has settled all that happened up to here.


class Change(NamedTuple):
    """What a message has done."""

    result: Mapping[str, Any]  #: for its sender
    entry: bytes = b""  #: The new entry of the log. ``result`` has its ``index``.
    reset: Sequence[str] = ()  #: states whose programs must ask again what they may have


def _outdated() -> RequestFailed:
    return RequestFailed("again", "the state has changed in the meantime")


class Catalog:
    """Raises ``ValueError`` if the rows make no sense. It ignores those of other kinds."""

    def __init__(self, rows: Mapping[bytes, bytes]) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.states: dict[str, State] = {}
        self.pasts: dict[str, Past] = {}
        self.seen: dict[str, list[Extent]] = {}
        self.whole_since = 0  #: the sequence number of the ring in which the store has begun, or had its last loss
        self.doubt = ""  #: why a name that is not here may still have had a state
        self.limits: SharedLimits | None = None
        self.added: dict[bytes, bytes] = {}  #: new blocks, until the caller takes them
        self.removed: list[bytes] = []  #: likewise
        self._changed: dict[bytes, None] = {}  # keys of rows
        self._unencoded: dict[str, None] = {}  # states whose rows are out of date
        self._usage = Usage(self.states)
        self._here = NOWHERE
        self._handlers: Sequence[Callable[..., Change]] = (
            self._write, self._verdict, self._claim, self._piece, self._seal, self._begin, self._resume,
            self._discard, self._delete, self._accept, self._marks, self._set_access, self._set_limits,
            self._with_seen, self._replace,
        )  # fmt: skip
        for key, row in in_order({key: row for key, row in rows.items() if key[:1] in KINDS}):
            self.take_row(key, row)

    # -- rows of a disk or of another member

    def take_row(self, key: bytes, row: bytes | None) -> None:
        """Change a row without a message. Raises ``ValueError`` if it makes no sense, and then changes nothing."""
        kind, rest = key[:1], key[1:]
        if kind == BLOCK:
            self._take_block(rest, row)
        elif kind == STATE:
            self._take_state(rest.decode(), None if row is None else State.decode(row))
        elif kind == PAST:
            _put(self.pasts, rest.decode(), None if row is None else Past(*unpacked(row, (PLACE, PLACE))))
        elif kind == SEEN:
            _put(
                self.seen, rest.decode(), None if row is None else list(map(Extent.decode, unpacked(row, [EXTENT])))
            )
        elif kind == LIMITS:
            self.limits = None if row is None else SharedLimits.decode(row)
        else:
            self.whole_since, self.doubt = (0, "") if row is None else unpacked(row, (COUNT, str))
        _put(self.rows, key, row)

    def _take_state(self, name: str, state: State | None) -> None:
        blocks = self.states[name].blocks if name in self.states else {}
        if state is not None:
            state.blocks = blocks
        elif blocks:
            raise ValueError("a block belongs to no state")
        _put(self.states, name, state)
        self._usage.changed(name)

    def _take_block(self, key: bytes, row: bytes | None) -> None:
        if row is not None:
            name, owner, order = unpacked(row, (str, bytes, COUNT))
            if name not in self.states or len(key) != KEY_BYTES:
                raise ValueError("a block belongs to no state")
            insort(self.states[name].blocks.setdefault(owner, []), (order, key))
            self._usage.changed(name)
        if (former := self.rows.get(BLOCK + key)) is not None:
            name, owner, order = msgpack.unpackb(former)
            blocks = self.states[name].blocks
            del blocks[owner][bisect_left(blocks[owner], (order, key))]
            if not blocks[owner]:
                del blocks[owner]
            self._usage.changed(name)

    # -- reading

    def existing(self, name: str) -> State | None:
        """Return a state, unless its first checkpoint is missing."""
        state = self.states.get(name)
        return state if state is not None and state.checkpoints else None

    def why_lost(self, name: str) -> str:
        """Return why confirmed writes to this name may be missing. It is empty if none can be."""
        past, state = self.pasts.get(name), self.existing(name)
        if past is not None and past.used > past.cleared:
            return USED
        if state is not None:
            return state.doubt
        return "" if past is not None and past.cleared[0] >= self.whole_since else self.doubt

    def is_recovered(self) -> bool:
        """True if a state has been resumed, imported or created since ``whole_since``.

        Each of these follows a read, so a quorum has stored this lineage. Marks begin one in the middle of a view.
        """
        for state in self.states.values():  # each write of the disk asks, and the first state usually decides
            if state.checkpoints and not state.doubt and state.generation[0] >= self.whole_since:
                return self.doubt != TOO_MANY_USED
        return False

    def block_keys(self) -> list[bytes]:
        """Return the keys of all blocks."""
        return [key[1:] for key in self.rows if key[:1] == BLOCK]

    def has_block(self, name: str, key: bytes) -> bool:
        """True if this block belongs to that state."""
        return BLOCK + key in self.rows and msgpack.unpackb(self.rows[BLOCK + key])[0] == name

    def usage(self, uid: int) -> tuple[int, int]:
        """Return how many states a user owns, and their size."""
        return self._usage.of(uid)

    def take_changes(self) -> Iterable[bytes]:
        """Bring ``rows`` up to date, and return the keys that have changed since the last call."""
        for name in self._unencoded:
            state = self.states.get(name)
            self._set(STATE + name.encode(), None if state is None else state.encode())
        changed, self._changed, self._unencoded = self._changed, {}, {}
        return changed

    # -- changes

    def begin_view(self, ring: int, doubt: str) -> None:
        """A view continues with this catalog. With a ``doubt`` it may lack confirmed changes."""
        if doubt or not self.whole_since:
            self._set_global(ring, doubt)
        for name, state in sorted(self.states.items()) if doubt else ():
            state.doubt = doubt
            self._end_upload(name, state)

    def store_limits(self, limits: SharedLimits | None) -> None:
        """Replace or remove the row of the limits."""
        self.limits = limits
        self._set(LIMITS, None if limits is None else limits.encode())

    def apply(self, message: Message, here: Place) -> Change:
        """Apply the message at this position. Raises ``RequestFailed`` if it changes nothing."""
        self._here = here
        return self._handlers[message.kind](message.name, *message.fields)

    def _write(
        self, name: str, generation: Place, writer: bytes, serial: int, seen: int, version: int, writes: Any
    ) -> Change:
        """A writer has one batch under way, and repeats it at any node. The log had none of it up to ``seen``."""
        state = self._intact(name, generation)
        if (last := state.writers.get(writer)) is not None and serial <= last[0]:
            return Change({"index": last[1]})
        if last is None and seen < state.forgotten:
            raise RequestFailed("wait", "this program must first read the writes of many others")
        state.writers.pop(writer, None)
        state.writers[writer] = serial, state.index + 1
        if len(state.writers) > WRITERS_KEPT:
            state.forgotten = state.writers.pop(next(iter(state.writers)))[1]
        state.version = max(state.version, version)
        change = self._append(name, state, writer, serial, version, writes)
        state.logged += len(change.entry)
        return change

    def _verdict(self, name: str, generation: Place, index: int, seen: int, raised: Any, text: str) -> Change:
        """The first verdict counts. One whose sender did not know that a write has raised may contradict that."""
        state = self._intact(name, generation)
        _, last_batch = next(reversed(state.writers.values()), (0, 0))
        if not state.decided < index <= last_batch or seen < state.last_raised:
            return Change({"index": state.index})
        state.decided = index
        if raised:
            state.last_raised = state.index + 1
        return self._append(name, state, b"", index, text, raised)

    def _append(self, name: str, state: State, *fields: Any) -> Change:
        state.index += 1
        entry = msgpack.packb((state.index, *fields))
        state.tail += entry
        if len(state.tail) >= TAIL_BYTES:
            self._add_block(name, state, LOG, state.index, state.tail)
            state.tail = b""
        self._unencoded[name] = None
        return Change({"index": state.index}, entry)

    def _intact(self, name: str, generation: Place) -> State:
        state = self.existing(name)
        if state is None or state.generation != generation or self.why_lost(name):
            raise _outdated()
        return state

    # -- checkpoints. A state has one upload at a time, and each step may be repeated

    def _claim(
        self, name: str, generation: Place, reloads: int, upload: bytes, former: bytes, uploader: Any, access: Any
    ) -> Change:
        """Replace the ``former`` upload by this one. Without an id, only abandon the former."""
        state = self.states.get(name) or State(Access(*access))
        if (state.generation, state.reloads) != (generation, reloads):
            raise _outdated()
        if upload != state.upload:
            if former != state.upload or any(upload == each.upload for each in state.checkpoints):
                raise RequestFailed("busy", "another program is saving the state")
            self._end_upload(name, state)
            if upload:
                self.states[name] = state
                state.upload, state.uploader, state.upload_logged = upload, uploader, state.logged
                state.access = state.access if state.exists else Access(*access)
                self._touch(name)
        return Change({"index": state.index})

    def _piece(self, name: str, upload: bytes, number: int, data: bytes) -> Change:
        state = self._uploading(name, upload)
        if number == len(state.blocks.get(upload, ())):
            self._add_block(name, state, upload, number, data)
        return Change({})

    def _seal(self, name: str, upload: bytes, pieces: int, base: int) -> Change:
        """The upload becomes the newest checkpoint. What the previous one does not need is removed."""
        if (state := self.existing(name)) is None:
            raise _outdated()
        previous = state.checkpoints[-1]
        if previous.upload == upload:
            return Change({})
        self._uploading(name, upload, pieces)
        if not previous.base <= base <= state.index:
            raise _lost_upload()
        for older in state.checkpoints[:-1]:
            self._remove_blocks(state, older.upload)
        self._remove_blocks(state, LOG, up_to=previous.base)
        state.checkpoints = previous, Checkpoint(upload, base, state.upload_logged, state.uploaded, 0)
        state.upload = b""
        self._touch(name)
        return Change({})

    def _begin(
        self, name: str, upload: bytes, pieces: int, extra: int, version: int, since: Place, is_resumed: bool,
        is_import: bool, continues: str,
    ) -> Change:  # fmt: skip
        """The upload becomes the first checkpoint of a new generation, in place of anything that the name had."""
        former = self._uploading(name, upload, pieces)
        if extra > pieces:
            raise _lost_upload()
        size = former.uploaded
        state = self.states[name] = State(former.access, self._here, is_resumed=is_resumed, version=version)
        state.checkpoints, state.continues = (Checkpoint(upload, 0, 0, size, extra),), continues
        state.limit = max(former.limit, 2 * size if is_import else 0)
        if pieces:
            state.blocks[upload] = former.blocks.pop(upload)
        self._remove_all_blocks(former)
        self._touch(name)
        if is_resumed or is_import:
            self._clear(name, since)
        return Change({}, reset=[name])

    def _replace(self, name: str, saved: tuple[Place, int], access: Any, upload: bytes, *fields: Any) -> Change:
        """Like ``_begin``, unless the state has a write that the sender has not saved. A verdict may still follow.

        The owner and the permissions change in the same step, so neither data is ever under those of the other.
        """
        former = self._uploading(name, upload)
        _, last_batch = next(reversed(former.writers.values()), (0, 0))
        if former.generation != saved[0] or last_batch > saved[1]:
            raise unsaved_writes(name)
        change = self._begin(name, upload, *fields)
        if access is not None:
            self.states[name].access = Access(*access)
        return change

    def _uploading(self, name: str, upload: bytes, pieces: int | None = None) -> State:
        state = self.states.get(name)
        if state is None or not upload or state.upload != upload:
            raise _lost_upload()
        if pieces not in (None, len(state.blocks.get(upload, ()))):
            raise _lost_upload()
        return state

    def _end_upload(self, name: str, state: State) -> None:
        if state.upload:
            self._remove_blocks(state, state.upload)
            state.upload = b""
        if not state.exists:
            self.states.pop(name, None)
        self._touch(name)

    # -- decisions of people

    def _resume(self, name: str, generation: Place, since: Place) -> Change:
        state = self.existing(name)
        if state is None or state.generation != generation:
            raise _outdated()
        self._renew(name, state)
        if name in self.pasts:
            self._clear(name, since)
        return Change({}, reset=[name])

    def _renew(self, name: str, state: State) -> None:
        state.generation, state.is_resumed, state.doubt, state.continues = self._here, True, "", ""
        self._end_upload(name, state)

    def _discard(self, name: str, upload: bytes) -> Change:
        state = self.existing(name)
        if state is None or len(state.checkpoints) < 2 or state.checkpoints[-1].upload != upload:
            raise RequestFailed("overtaken", f"the checkpoints of {name!r} have just changed; look at them again")
        self._remove_blocks(state, upload)
        state.checkpoints, state.reloads = state.checkpoints[:-1], state.reloads + 1
        self._end_upload(name, state)
        return Change({}, reset=[name])

    def _delete(self, name: str, generation: Place, since: Place, has_past: bool) -> Change:
        """``has_past``: something outside the catalog may still show that the name has had a state."""
        state = self.states.get(name)
        if generation != (state.generation if state else NOWHERE):
            raise _outdated()
        if state is not None:
            self._remove_all_blocks(self.states.pop(name))
            self._touch(name)
        if self.seen.pop(name, None) is not None:
            self._set(SEEN + name.encode(), None)
        if has_past or self.doubt or name in self.pasts:
            self._clear(name, since)
        return Change({"existed": generation != NOWHERE}, reset=[name])

    def _set_access(self, name: str, generation: Place, access: Any) -> Change:
        """The reset makes each member follow again, and its node then checks whether it still may."""
        state = self.existing(name)
        if state is None or state.generation != generation:
            raise _outdated()
        state.access = Access(*access)
        self._touch(name)
        return Change({}, reset=[name])

    def _set_limits(self, _: str, values: Iterable[tuple[str, int]]) -> Change:
        before = self.limits.values if self.limits else {}
        self.store_limits(SharedLimits(self._here[:2], {**before, **dict(values)}))
        return Change({})

    def _accept(self, _: str, whole_since: int) -> Change:
        """Accept the loss in the ring ``whole_since`` for all names. What 0.6.0 has used is decided by name."""
        if whole_since != self.whole_since:
            raise _outdated()
        doubted = sorted(name for name, state in self.states.items() if state.doubt)
        for name in doubted:
            self._renew(name, self.states[name])
        had_loss = bool(doubted or self.doubt)
        self._set_global(whole_since, "")
        return Change({"had_loss": had_loss}, reset=doubted)

    def _with_seen(self, name: str, copies: Sequence[Any], kind: int, fields: Any) -> Change:
        """Apply a message that begins generations. Its sender has seen the stored states, and these copies."""
        names = list(self.states) if kind == ACCEPT else [name]
        stored = {each: [state.extent()] for each in names if (state := self.existing(each))}
        change = self._handlers[kind](name, *fields)
        for each in change.reset:
            seen = map(Extent.decode, (*self.seen.get(each, ()), *stored.get(each, ()), *copies))
            self.seen[each] = furthest(copy for copy in seen if copy.generation[0] < self.whole_since)
            self._set(SEEN + each.encode(), msgpack.packb(self.seen[each]))
        return change

    # -- the past of names

    def _marks(self, _: str, marks: Iterable[tuple[str, Place]], is_last: bool) -> Change:
        reset = []
        for name, place in marks:
            past = self.pasts.get(name, Past())
            if place > max(past):
                if not name or not self._set_past(name, past._replace(used=place)):
                    self._set_global(self._here[0], TOO_MANY_USED)
                elif name in self.states:
                    reset.append(name)
        return Change({}, reset=reset)

    def _clear(self, name: str, since: Place) -> None:
        past = self.pasts.get(name, Past())
        self._set_past(name, past._replace(cleared=max(past.cleared, since)))

    def _set_past(self, name: str, past: Past) -> bool:
        """Forgetting that a name was cleared is safe: at worst it must be cleared again."""
        if name not in self.pasts and name not in self.states and len(self.pasts) >= PASTS_KEPT:
            settled = [
                (each.cleared, other)
                for other, each in self.pasts.items()
                if each.used <= each.cleared and other not in self.states
            ]
            if not settled and past.used > past.cleared:
                return False
            for _, other in sorted(settled)[: PASTS_KEPT // 10 + 1]:
                del self.pasts[other]
                self._set(PAST + other.encode(), None)
        self.pasts[name] = past
        self._set(PAST + name.encode(), msgpack.packb(past))
        return True

    # -- rows

    def _set_global(self, whole_since: int, doubt: str) -> None:
        self.whole_since, self.doubt = whole_since, doubt
        self._set(GLOBAL, msgpack.packb((whole_since, doubt)))

    def _add_block(self, name: str, state: State, owner: bytes, order: int, data: bytes) -> None:
        key = key_of(self._here, data)
        state.blocks.setdefault(owner, []).append((order, key))
        self.added[key] = data
        self._set(BLOCK + key, block_row(name, owner, order))
        if not state.exists:
            self._usage.changed(name)

    def _remove_blocks(self, state: State, owner: bytes, up_to: int = 1 << 64) -> None:
        blocks = state.blocks.pop(owner, [])
        end = bisect_left(blocks, (up_to + 1,))
        for _, key in blocks[:end]:
            self.removed.append(key)
            self._changed[BLOCK + key] = None
            del self.rows[BLOCK + key]
        if rest := blocks[end:]:
            state.blocks[owner] = rest

    def _remove_all_blocks(self, state: State) -> None:
        for owner in sorted(state.blocks):
            self._remove_blocks(state, owner)

    def _touch(self, name: str) -> None:
        self._unencoded[name] = None
        self._usage.changed(name)

    def _set(self, key: bytes, row: bytes | None) -> None:
        self._changed[key] = None
        _put(self.rows, key, row)


def _put(values: dict[_K, _V], key: _K, value: _V | None) -> None:
    if value is None:
        values.pop(key, None)
    else:
        values[key] = value


def block_row(name: str, owner: bytes, order: int) -> bytes:
    """Return the row of a block."""
    packed: bytes = msgpack.packb((name, owner, order))
    return packed


def in_order(changes: Mapping[bytes, bytes | None]) -> Changes:
    """Yield them in the order that ``Changes`` requires."""
    states = {key: row for key, row in changes.items() if key[:1] == STATE}
    yield from ((key, row) for key, row in states.items() if row is not None)
    yield from ((key, row) for key, row in changes.items() if key not in states)
    yield from ((key, row) for key, row in states.items() if row is None)


def unsaved_writes(name: str) -> RequestFailed:
    """Return the refusal to replace a state that has changed since it was saved."""
    return RequestFailed("overtaken", f"{name!r} has changed since it was saved, so it stays; stop its writers")


def _lost_upload() -> RequestFailed:
    return RequestFailed("overtaken", "another upload has taken the place of this one")
