"""Writes the backup of a running node. The file appears completely or not at all, with the permissions 0600."""

from __future__ import annotations

import contextlib
import os
import signal
import tempfile
import threading
import time
from collections.abc import Collection, Iterator
from dataclasses import replace
from pathlib import Path
from typing import IO, Any, NamedTuple

from vsync.backup.file import FACTS, STATES, Progress, Writer, no_progress
from vsync.backup.node_copy import NodeCopy
from vsync.backup.replacing import Target
from vsync.client.client import Client
from vsync.cluster.keystore.backup import Backup
from vsync.errors import ConfigError
from vsync.helpers.files import sync_directory
from vsync.services.states.catalog import BLOCK, GLOBAL, LIMITS, PAST, STATE, Catalog
from vsync.services.states.state import LOG, Checkpoint, State
from vsync.store.blocks import size_of
from vsync.store.saved import SavedStore

ATTEMPTS = 10  #: for a state whose checkpoints remove its blocks faster than they are read


class Written(NamedTuple):
    """What a backup has. The first four fields are those of ``SavedBackup``."""

    made: int
    cluster: str
    own_copy: str
    managed: Backup | None
    rows: dict[str, int]  #: how many each store has
    states: list[str]
    missing: list[str]  #: for people: what was wanted, but could not be read


def write_backup(
    client: Client,
    path: str | os.PathLike[str],
    *,
    states: Collection[str] | None = None,
    with_facts: bool = True,
    may_replace: bool = False,
    progress: Progress = no_progress,
) -> Written:
    """Save what the client's node stores. The caller must check ``missing`` in the result.

    With ``states``, only those of these names that exist are saved. That, or the lack of the facts, makes the
    backup *partial*: the ``gaps`` of its states say so, and it has no managed part. The path must be new or an
    empty file, unless ``may_replace`` allows what ``Target`` does.

    Raises ``VsyncError``, ``TimeoutError``, and ``OSError`` if the file cannot be written.
    """
    target, made, node = Target(path, may_replace), int(time.time()), NodeCopy(client)
    is_partial = states is not None or not with_facts
    if node.is_older and (is_partial or not node.names):
        raise ConfigError("this daemon cannot hand out its replicated states; upgrade it first")
    stores = {name: node.store(name) for name in node.names if with_facts or name != FACTS}
    managed = None if is_partial else node.managed()
    gaps = {name: store.gaps for name, store in stores.items()}
    missing = [f"the {name}, because {text}" for name, text in gaps.items() if text]
    target.check(node, managed, stores, missing)
    with _new_file(target.path) as file:
        writer, saved = Writer(file), list[str]()
        writer.head(made, node.cluster, node.ring, managed)
        rows = {name: len(store.rows) for name, store in stores.items()}
        for name in sorted(stores.keys() - {STATES}):
            writer.rows(name, stores[name].rows)
        if STATES in stores:
            saver = _States(node, stores[STATES], writer, progress)
            saved, unreadable = saver.save(states)
            missing += [f"the state {name!r}, which could not be read" for name in unreadable]
            rows[STATES], gaps[STATES] = saver.rows, _gaps(gaps[STATES], is_partial, unreadable)
        writer.end(node.own_copy, [(name, store.stamp, gaps[name]) for name, store in stores.items()])
        file.flush()
        os.fsync(file.fileno())
        target.check(node, managed, stores, missing)
        os.replace(file.name, target.path)
    sync_directory(target.path.parent)
    return Written(made, node.cluster, node.own_copy, managed, rows, saved, missing)


def _gaps(of_copy: str, is_partial: bool, unreadable: list[str]) -> str:
    partial = "the backup is partial, and has only what was chosen for it" if is_partial else ""
    lacking = f"these states could not be read: {', '.join(map(repr, unreadable))}" if unreadable else ""
    return "; ".join(filter(None, (of_copy, partial, lacking)))


@contextlib.contextmanager
def _new_file(path: Path) -> Iterator[IO[bytes]]:
    """The name is unique, because a periodic job may start again before its previous run has finished."""
    file = tempfile.NamedTemporaryFile(dir=path.parent, prefix=".vsync-backup-", delete=False)  # noqa: SIM115
    try:
        with file, _deleted_at_signal(Path(file.name)):
            os.fchmod(file.fileno(), 0o600)
            yield file
    finally:
        Path(file.name).unlink(missing_ok=True)


@contextlib.contextmanager
def _deleted_at_signal(path: Path) -> Iterator[None]:
    """A job with a time limit would otherwise leave a large and secret file behind each time."""

    def delete(number: int, frame: object) -> None:
        with contextlib.suppress(OSError):
            path.unlink()
        signal.signal(number, previous[number])
        signal.raise_signal(number)

    previous: dict[int, Any] = {}
    try:
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGTERM, signal.SIGHUP):
                if (handler := signal.getsignal(number)) not in (signal.SIG_IGN, None):
                    previous[number] = handler
                    signal.signal(number, delete)
        yield
    finally:
        for each, handler in previous.items():
            signal.signal(each, handler)


class _States:
    """Saves each state with one checkpoint and the log after it, all from one snapshot."""

    def __init__(self, node: NodeCopy, store: SavedStore, writer: Writer, progress: Progress) -> None:
        self.rows = 0
        self._node, self._writer, self._progress = node, writer, progress
        self._catalog, self._read_block = Catalog(store.rows), store.read_block
        self._done = self._total = 0

    def save(self, wanted: Collection[str] | None) -> tuple[list[str], list[str]]:
        """Return the names of the saved states, and of the unreadable ones. A state may be deleted meanwhile."""
        found = {name: each for name, each in self._catalog.states.items() if wanted is None or name in wanted}
        sizes = {
            name: sum(map(size_of, _keys(each, each.checkpoints[-1])))
            for name, each in found.items()
            if each.exists
        }
        self._total, saved, unreadable = sum(sizes.values()), [], []
        self._add_rows({key: row for key, row in self._catalog.rows.items() if key[:1] in (GLOBAL, PAST, LIMITS)})
        for name in sorted(sizes):
            if self._save(name):
                saved.append(name)
            elif self._catalog.existing(name) is not None:
                unreadable.append(name)
            self._done += sizes[name]
        return saved, unreadable

    def _save(self, name: str) -> bool:
        """A block that the node lacks is unreadable if a new snapshot still names it, and was removed otherwise."""
        unreadable: set[bytes] = set()
        for _ in range(ATTEMPTS):
            if (state := self._catalog.existing(name)) is None:
                return False
            usable = [each for each in state.checkpoints if unreadable.isdisjoint(_keys(state, each))]
            if not usable:
                return False
            if (lacking := self._write(name, state, usable[-1])) is None:
                return True
            unreadable.add(lacking)
            self._catalog = Catalog(self._node.store(STATES).rows)
        return False

    def _write(self, name: str, state: State, checkpoint: Checkpoint) -> bytes | None:
        """Write a state, or else nothing, and return the key of the block that is lacking."""
        undo, done = self._writer.mark(), self._done
        for key in (keys := _keys(state, checkpoint)):
            if (data := self._read_block(key)) is None:
                undo()
                return key
            self._writer.block(key, data)
            done += len(data)
            self._progress(min(done, self._total), self._total)
        row = replace(state, checkpoints=(checkpoint,), upload=b"", uploader=(0, 0)).encode()
        self._add_rows(
            {STATE + name.encode(): row} | {BLOCK + key: self._catalog.rows[BLOCK + key] for key in keys}
        )
        return None

    def _add_rows(self, rows: dict[bytes, bytes]) -> None:
        self._writer.rows(STATES, rows)
        self.rows += len(rows)


def _keys(state: State, checkpoint: Checkpoint) -> list[bytes]:
    return [*state.keys_of(checkpoint.upload), *state.keys_of(LOG, checkpoint.base)]
