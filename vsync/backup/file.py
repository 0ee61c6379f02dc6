"""The backup file. It is text, so that password managers and editors do not damage it.

Format 3 is a sequence of *portions* between two labels. Each has the random id of the backup, its own number, a
msgpack array and a checksum, in base64, and ends with a full stop. Whitespace does not count. So no portion can be
removed or moved unnoticed, and each can be verified although others are corrupt::

    "head"      when it was made, the cluster's id, the ring number, and the managed part or nil
    "rows"      the name of a store, and some of its rows
    "block"     the key and the data of a block of the states
    "end"       why it is only a node's own copy, and the name, the stamp and the gaps of each store

The managed part is a backup of format 1. ``vsync.cluster.keystore.backup`` has that format, and format 2.
"""

from __future__ import annotations

import base64
import contextlib
import errno
import hashlib
import os
import re
import secrets
import stat
import struct
import sys
import tempfile
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from itertools import chain
from typing import IO, Any

import msgpack

from vsync.cluster.keystore.backup import COMMENT, Backup
from vsync.errors import ConfigError
from vsync.helpers.files import as_text, open_to_read, read_piece, too_large
from vsync.helpers.pasted_keys import may_be_secret
from vsync.helpers.shapes import COUNT, either, unpacked
from vsync.services.states.catalog import BLOCK, Catalog
from vsync.services.states.whole_states import without_incomplete
from vsync.store.blocks import KEY_BYTES, key_of, place_of
from vsync.store.copies import STAMP_SHAPE, Stamp
from vsync.store.saved import SavedStore

VERSION = 3
MAX_MIB = 1024  #: of the formats 1 and 2, which are read as a whole
FACTS, STATES = "facts", "states"
ROWS_BYTES = 256 << 10  #: in one portion

_PIECE = 1 << 20
_LONGEST_PORTION = 16 << 20  # as text. A block has at most 1 MiB, and the managed part about 2 MiB
_SUM_BYTES, _COLUMNS, _BLANKS = 16, 76, b" \t\r\n"
_BEGIN = re.compile(rb"-----BEGIN VSYNC BACKUP ([0-9]{1,6})-----")
_CORRUPT = "it is corrupt or incomplete; use an unaltered copy"
_CORRUPT_PORTION = f"{_CORRUPT}, or add --skip-unreadable to restore what is intact"
_SEVERAL = "it contains several backups; keep only the newest one in the file"
_PLACE = struct.Struct("!8sI")  # the id of the backup, and the number of the portion
_SHAPES = {
    "head": (range(1 << 36), str, COUNT, either(None, bytes)),
    "rows": (str, [(lambda key: type(key) is bytes and bool(key), bytes)]),
    "block": (lambda key: type(key) is bytes and len(key) == KEY_BYTES, bytes),
    "end": (str, [(str, STAMP_SHAPE, str)]),
}
_PORTION = either(*((lambda kind, name=name: kind == name, *shape) for name, shape in _SHAPES.items()))

Progress = Callable[[int, int], None]  #: gets the bytes so far, and all bytes or 0 if that is unknown


def no_progress(done: int, total: int) -> None:
    """A ``Progress`` that shows nothing."""


@dataclass(frozen=True, slots=True)
class SavedBackup:
    """The contents of a backup of any format."""

    made: int  #: seconds since 1970. 0 if the head is corrupt
    cluster: str  #: the name and the id, as exports have them. Empty in the formats 1 and 2
    ring: int  #: the number of the node's last primary view
    own_copy: str  #: why it is only a node's own copy, for people. Empty if it has all confirmed changes
    managed: Backup | None  #: what ``vsync restore`` needs. A static cluster and a partial backup have none
    #: A store that the backup lacks is absent. Blocks can be read while the backup is open.
    stores: Mapping[str, SavedStore] = field(repr=False)
    is_corrupt: bool = False  #: Only with ``skips``. The stores have what is intact, and their ``gaps`` say so.


# -- writing ---------------------------------------------------------------------------------------------------


class Writer:
    """Writes format 3. Call ``head`` first, and ``end`` last. The methods raise ``OSError``."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self._id, self._number = file, secrets.token_bytes(8), 0

    def head(self, made: int, cluster: str, ring: int, managed: Backup | None) -> None:
        """See ``SavedBackup``."""
        self._file.write(f"{COMMENT}\n-----BEGIN VSYNC BACKUP {VERSION}-----\n".encode())
        self._add("head", made, cluster, ring, None if managed is None else managed.pack())

    def rows(self, store: str, rows: Mapping[bytes, bytes]) -> None:
        """Add rows to a store."""
        portion, size = [], 0
        for key, value in rows.items():
            portion.append((key, value))
            size += len(key) + len(value)
            if size >= ROWS_BYTES:
                self._add("rows", store, portion)
                portion, size = [], 0
        if portion:
            self._add("rows", store, portion)

    def block(self, key: bytes, data: bytes) -> None:
        """Add a block to the states."""
        self._add("block", key, data)

    def mark(self) -> Callable[[], None]:
        """Return a function that removes all that is added from now on."""
        offset, number = self._file.tell(), self._number

        def undo() -> None:
            self._file.seek(offset)
            self._file.truncate()
            self._number = number

        return undo

    def end(self, own_copy: str, stores: Iterable[tuple[str, Stamp | None, str]]) -> None:
        """``stores``: the name, the stamp and the gaps of each."""
        self._add("end", own_copy, list(stores))
        self._file.write(f"-----END VSYNC BACKUP {VERSION}-----\n".encode())

    def _add(self, *fields: Any) -> None:
        self._number += 1
        data = _PLACE.pack(self._id, self._number) + msgpack.packb(fields)
        text = base64.b64encode(data + _checksum(data))
        self._file.write(b"\n".join([text[at : at + _COLUMNS] for at in range(0, len(text), _COLUMNS)]) + b".\n")


def _checksum(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[:_SUM_BYTES]


# -- reading ---------------------------------------------------------------------------------------------------


def is_standard_input(path: str) -> bool:
    """True for ``-``, unless that is an existing file: ``vsync backup -`` of 0.7.0 has written one."""
    return path == "-" and not os.path.exists(path)


@contextlib.contextmanager
def open_backup(
    path: str | os.PathLike[str], progress: Progress = no_progress, skips: bool = False
) -> Iterator[SavedBackup]:
    """Open a file, a pipe or standard input (``-``), and verify all of it. Raises ``ConfigError``.

    The rows are kept in memory, and the blocks stay in the file. A pipe is copied to an unnamed temporary file.
    ``skips``: leave out the corrupt portions of format 3, instead of refusing the file.
    """
    if may_be_secret(path := os.fspath(path)):
        raise ConfigError(
            "the argument seems to be a file's contents, not its path; "
            "give the path of the backup, or pipe its text into vsync restore - --yes"
        )
    source = "standard input" if is_standard_input(path) else path
    with contextlib.ExitStack() as stack:
        try:
            saved = _load(path, stack, progress, skips)
        except OSError as e:
            raise ConfigError(f"{source} cannot be read: {e.strerror}") from None
        except ValueError as e:
            raise ConfigError(f"{source} cannot be restored: {e}") from None
        yield saved


def _load(path: str, stack: contextlib.ExitStack, progress: Progress, skips: bool) -> SavedBackup:
    descriptor, size = None, 0
    if not is_standard_input(path):
        stack.callback(os.close, opened := open_to_read(path))
        pieces = iter(partial(read_piece, opened, _PIECE), b"")
        if stat.S_ISREG((found := os.fstat(opened)).st_mode):
            descriptor, size = opened, found.st_size
    elif sys.stdin is None:
        raise OSError(errno.EBADF, "it is closed")
    else:  # without a timeout, because a person may be pasting the text or unlocking a vault
        pieces = iter(partial(sys.stdin.buffer.read, _PIECE), b"")
    start = _at_least(pieces, _PIECE)
    label = _BEGIN.search(start)
    if label is None or int(label[1]) < VERSION:
        return _load_whole(start, pieces, size)
    if int(label[1]) > VERSION:
        raise ValueError(f"it has format {int(label[1])}; install the release that wrote it, or a later one")
    rest: Iterator[bytes] = chain([start[label.end() :]], pieces)
    if descriptor is not None:
        return _load_portions(_Portions(rest, label.end(), skips), descriptor, lambda done: progress(done, size))
    copy = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
    return _load_portions(_Portions(_copied(rest, copy), 0, skips), copy.fileno(), lambda done: progress(done, 0))


def _at_least(pieces: Iterator[bytes], size: int) -> bytes:
    """Return fewer bytes only at the end of the file."""
    taken = []
    while size > 0 and (piece := next(pieces, None)) is not None:
        taken.append(piece)
        size -= len(piece)
    return b"".join(taken)


def _copied(pieces: Iterator[bytes], copy: IO[bytes]) -> Iterator[bytes]:
    for piece in pieces:
        try:
            copy.write(piece)
            copy.flush()
        except OSError as e:
            text = f"{e.strerror} in {tempfile.gettempdir()}, where a pipe is copied; set TMPDIR, or name a file"
            raise OSError(e.errno, text) from None
        yield piece


def _load_whole(start: bytes, pieces: Iterator[bytes], size: int) -> SavedBackup:
    limit = MAX_MIB << 20
    if size > limit or len(raw := start + _at_least(pieces, limit + 1 - len(start))) > limit:
        raise too_large(MAX_MIB)
    backup = Backup.parse(as_text(raw))
    stores = {name: SavedStore(None, rows, _no_block) for name, rows in backup.stores.items()}
    return SavedBackup(backup.made, "", backup.ring_seq, "", backup, stores)


def _no_block(key: bytes) -> None:
    return None


class _Portions:
    """The portions after the first label. ``offset`` is the place of the next one in the file."""

    def __init__(self, pieces: Iterator[bytes], offset: int, skips: bool) -> None:
        self.offset, self.skips = offset, skips
        self.has_gaps = False
        self._pieces, self._text = pieces, bytearray()
        self._id, self._number = b"", 0  # of the backup, and of the last portion

    def __iter__(self) -> Iterator[tuple[Any, tuple[int, int]]]:
        """Yield the fields of each intact one, and the length and offset of its text. Raises ``ValueError``."""
        while (text := self._next_text()) is not None:
            if _BEGIN.search(text):
                raise ValueError(_SEVERAL)
            try:
                body, backup_id, number = _decoded(text)
                fields = unpacked(body, _PORTION)
            except (ValueError, TypeError):
                fields = None
            if fields is None or self._id not in (b"", backup_id) or number <= self._number:
                self.note_gap()
                continue
            if number > self._number + 1:
                self.note_gap()
            self._id, self._number = backup_id, number
            yield fields, (len(text), self.offset - len(text) - 1)
            if fields[0] == "end":
                if _BEGIN.search(bytes(self._text) + _at_least(self._pieces, _PIECE)):
                    raise ValueError(_SEVERAL)
                return
        self.note_gap()

    def note_gap(self) -> None:
        """Raises ``ValueError``, unless the caller can do without some portions."""
        if not self.skips:
            raise ValueError(_CORRUPT_PORTION)
        self.has_gaps = True

    def _next_text(self) -> bytes | None:
        while (end := self._text.find(b".")) < 0:
            if len(self._text) > _LONGEST_PORTION:
                self.note_gap()
                self.offset += len(self._text)
                self._text.clear()
            if (piece := next(self._pieces, None)) is None:
                return None
            self._text += piece
        text = bytes(self._text[:end])
        del self._text[: end + 1]
        self.offset += end + 1
        return text


def _decoded(text: bytes) -> tuple[bytes, bytes, int]:
    """Return the body, the id of the backup, and the number of a portion. Raises ``ValueError``."""
    data = base64.b64decode(text.translate(None, _BLANKS), validate=True)
    data, checksum = data[:-_SUM_BYTES], data[-_SUM_BYTES:]
    if len(data) < _PLACE.size or checksum != _checksum(data):
        raise ValueError("wrong checksum")
    backup_id, number = _PLACE.unpack_from(data)
    return data[_PLACE.size :], backup_id, number


def _load_portions(portions: _Portions, descriptor: int, progress: Callable[[int], None]) -> SavedBackup:
    rows: dict[str, dict[bytes, bytes]] = {}
    places: dict[bytes, tuple[int, int]] = {}  # by key: the length and the offset of its text
    head, end = None, None
    for (kind, *fields), place in portions:
        if kind == "head":
            head = fields
        elif kind == "end":
            end = fields
        elif kind == "rows":
            rows.setdefault(fields[0], {}).update(fields[1])
        elif key_of(place_of(fields[0]), fields[1]) == fields[0]:
            places[fields[0]] = place
        progress(portions.offset)
    made, cluster, ring, managed = head or (0, "", 0, None)
    own_copy, listed = end or ("its end is missing, so nothing shows whether its writes were confirmed", ())
    read_block = partial(_read_block, descriptor, places)
    stores = {name: SavedStore(None, each, read_block) for name, each in rows.items()} if end is None else {}
    for name, stamp, gaps in listed:
        stores[name] = SavedStore(Stamp.of(stamp), rows.get(name, {}), read_block, gaps)
    try:
        if portions.has_gaps:
            stores = {name: _intact_part(name, store, places) for name, store in stores.items()}
        elif head is None or not places.keys() >= set(Catalog(rows.get(STATES, {})).block_keys()):
            raise ValueError("it was not written completely")
        managed = None if managed is None else Backup.unpack(managed)
    except (ValueError, TypeError):
        raise ValueError(_CORRUPT) from None
    return SavedBackup(made, cluster, ring, own_copy, managed, stores, portions.has_gaps)


def _intact_part(name: str, store: SavedStore, blocks: Container[bytes]) -> SavedStore:
    """It gets no stamp, because the row that would show a loss may be missing."""
    rows, gaps = store.rows, [store.gaps, "the file is corrupt or truncated, so anything may be missing"]
    if name == STATES:
        rows = {key: row for key, row in rows.items() if key[:1] != BLOCK or key[1:] in blocks}
        rows, lost = without_incomplete(rows, store.read_block)
        gaps += (
            [f"these states are corrupt, and are left out: {', '.join(map(repr, sorted(lost)))}"] if lost else []
        )
    return SavedStore(None, rows, store.read_block, "; ".join(filter(None, gaps)))


def _read_block(descriptor: int, places: Mapping[bytes, tuple[int, int]], key: bytes) -> bytes | None:
    """The file may have changed since it was verified."""
    try:
        data: bytes = unpacked(_decoded(os.pread(descriptor, *places[key]))[0], (str, bytes, bytes))[2]
    except (KeyError, OSError, ValueError, TypeError):
        return None
    return data if key_of(place_of(key), data) == key else None
