"""The backup file. It is text, so that password managers and editors do not damage it.

Format 3 is a sequence of *portions* between two labels. Each is a msgpack array and its checksum, in base64, and
ends with a full stop. Whitespace does not count. A checksum also covers the previous one, so no portion can be
removed or moved unnoticed, and a file without the last one is truncated::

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
import stat
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator, Mapping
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
from vsync.services.states.catalog import Catalog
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

    made: int  #: seconds since 1970
    cluster: str  #: the name and the id, as exports have them. Empty in the formats 1 and 2
    ring: int  #: the number of the node's last primary view
    own_copy: str  #: why it is only a node's own copy, for people. Empty if it has all confirmed changes
    managed: Backup | None  #: what ``vsync restore`` needs. A static cluster and a partial backup have none
    #: A store that the backup lacks is absent. Blocks can be read while the backup is open.
    stores: Mapping[str, SavedStore] = field(repr=False)


# -- writing ---------------------------------------------------------------------------------------------------


class Writer:
    """Writes format 3. Call ``head`` first, and ``end`` last. The methods raise ``OSError``."""

    def __init__(self, file: IO[bytes]) -> None:
        self._file, self._sum = file, b""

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
        offset, checksum = self._file.tell(), self._sum

        def undo() -> None:
            self._file.seek(offset)
            self._file.truncate()
            self._sum = checksum

        return undo

    def end(self, own_copy: str, stores: Iterable[tuple[str, Stamp | None, str]]) -> None:
        """``stores``: the name, the stamp and the gaps of each."""
        self._add("end", own_copy, list(stores))
        self._file.write(f"-----END VSYNC BACKUP {VERSION}-----\n".encode())

    def _add(self, *fields: Any) -> None:
        body = msgpack.packb(fields)
        self._sum = _checksum(self._sum, body)
        text = base64.b64encode(body + self._sum)
        self._file.write(b"\n".join([text[at : at + _COLUMNS] for at in range(0, len(text), _COLUMNS)]) + b".\n")


def _checksum(previous: bytes, body: bytes) -> bytes:
    return hashlib.sha256(previous + body).digest()[:_SUM_BYTES]


# -- reading ---------------------------------------------------------------------------------------------------


def is_standard_input(path: str) -> bool:
    """True for ``-``, unless that is an existing file: ``vsync backup -`` of 0.7.0 has written one."""
    return path == "-" and not os.path.exists(path)


@contextlib.contextmanager
def open_backup(path: str | os.PathLike[str], progress: Progress = no_progress) -> Iterator[SavedBackup]:
    """Open a file, a pipe or standard input (``-``), and verify all of it. Raises ``ConfigError``.

    The rows are kept in memory, and the blocks stay in the file. A pipe is copied to an unnamed temporary file.
    """
    if may_be_secret(path := os.fspath(path)):
        raise ConfigError(
            "the argument seems to be a file's contents, not its path; "
            "give the path of the backup, or pipe its text into vsync restore - --yes"
        )
    source = "standard input" if is_standard_input(path) else path
    with contextlib.ExitStack() as stack:
        try:
            saved = _load(path, stack, progress)
        except OSError as e:
            raise ConfigError(f"{source} cannot be read: {e.strerror}") from None
        except ValueError as e:
            raise ConfigError(f"{source} cannot be restored: {e}") from None
        yield saved


def _load(path: str, stack: contextlib.ExitStack, progress: Progress) -> SavedBackup:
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
        return _load_portions(_Portions(rest, label.end()), descriptor, lambda done: progress(done, size))
    copy = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115
    return _load_portions(_Portions(_copied(rest, copy), 0), copy.fileno(), lambda done: progress(done, 0))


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

    def __init__(self, pieces: Iterator[bytes], offset: int) -> None:
        self.offset = offset
        self._pieces, self._text, self._sum = pieces, bytearray(), b""

    def take(self) -> Any:
        """Return the fields of the next one. Raises ``ValueError``."""
        while (end := self._text.find(b".")) < 0:
            if len(self._text) > _LONGEST_PORTION or (piece := next(self._pieces, None)) is None:
                raise ValueError("truncated")
            self._text += piece
        body, checksum = _decoded(bytes(self._text[:end]))
        if checksum != _checksum(self._sum, body):
            raise ValueError("wrong checksum")
        del self._text[: end + 1]
        self.offset, self._sum = self.offset + end + 1, checksum
        return unpacked(body, _PORTION)

    def rest(self) -> bytes:
        """Return the beginning of the text after the last portion."""
        return bytes(self._text) + _at_least(self._pieces, _PIECE)


def _decoded(text: bytes) -> tuple[bytes, bytes]:
    data = base64.b64decode(text.translate(None, _BLANKS), validate=True)
    return data[:-_SUM_BYTES], data[-_SUM_BYTES:]


def _load_portions(portions: _Portions, descriptor: int, progress: Callable[[int], None]) -> SavedBackup:
    try:
        saved = _parse(portions, descriptor, progress)
    except (ValueError, TypeError):
        raise ValueError(_CORRUPT) from None
    if _BEGIN.search(portions.rest()):
        raise ValueError("it contains several backups; keep only the newest one in the file")
    return saved


def _parse(portions: _Portions, descriptor: int, progress: Callable[[int], None]) -> SavedBackup:
    rows: dict[str, dict[bytes, bytes]] = {}
    places: dict[bytes, tuple[int, int]] = {}  # by key: the length and the offset of its text
    kind, made, cluster, ring, managed = portions.take()
    while kind != "end":
        offset = portions.offset
        kind, first, second = portions.take()
        if kind == "rows":
            rows.setdefault(first, {}).update(second)
        elif kind == "block" and key_of(place_of(first), second) == first:
            places[first] = portions.offset - offset - 1, offset
        progress(portions.offset)
    if not places.keys() >= set(Catalog(rows.get(STATES, {})).block_keys()):
        raise ValueError("a block is missing")
    read_block = partial(_read_block, descriptor, places)
    stores = {
        name: SavedStore(Stamp.of(stamp), rows.get(name, {}), read_block, gaps) for name, stamp, gaps in second
    }
    return SavedBackup(made, cluster, ring, first, None if managed is None else Backup.unpack(managed), stores)


def _read_block(descriptor: int, places: Mapping[bytes, tuple[int, int]], key: bytes) -> bytes | None:
    """The file may have changed since it was verified."""
    try:
        data: bytes = unpacked(_decoded(os.pread(descriptor, *places[key]))[0], (str, bytes, bytes))[2]
    except (KeyError, OSError, ValueError, TypeError):
        return None
    return data if key_of(place_of(key), data) == key else None
