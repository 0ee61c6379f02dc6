"""A copy is whole, or it counts as a lost disk."""

from __future__ import annotations

import contextlib
import os
import queue
import shutil
import sqlite3
import stat
from contextlib import closing

import pytest

from vsync.errors import StateDirectoryError
from vsync.ring.state_record import StateRecord
from vsync.runtime.storage import store_file
from vsync.runtime.storage.state_directory import StateDirectory, delete_node
from vsync.runtime.storage.store_file import StoreFile
from vsync.store.copies import EMPTY, Copy, Stamp
from vsync.store.store import WriteRows
from vsync.types.views import RingId

STAMP = Stamp(RingId(9, 1), 5)
ROWS = {b"\0job": b"ran", b"space": b"options"}
LOST = Copy(is_new=False)


class Started:
    """The directory of a running node."""

    def __init__(self, path):
        self.directory = StateDirectory(path, "c", 1)
        self.directory.write(StateRecord(9).encode())
        self.found = self.directory.open_store("facts")
        self.results = queue.SimpleQueue()

    def write(self, rows, is_whole=False):
        self.directory.opened_stores["facts"].put(WriteRows("facts", STAMP, rows, is_whole), self.results.put)
        return self.results.get(timeout=30)

    def close(self):
        self.directory.close()


def found_in(path):
    with closing(Started(path)) as node:
        return node.found


def filled(path):
    with closing(Started(path)) as node:
        assert node.write(ROWS, is_whole=True) == ""
    return path


def start_last_release(path):
    """It takes the next incarnation, and knows no other file."""
    with closing(StateDirectory(path, "c", 1)) as directory:
        directory.write(StateRecord(9).encode())
        directory._store("incarnation", (directory.incarnation + 1).to_bytes(8))


def test_the_next_start_finds_the_rows_and_the_stamp(tmp_path):
    many = {b"%d" % number: b"v" for number in range(1000)}
    with closing(Started(tmp_path)) as node:
        assert node.found == Copy()
        node.write({b"replaced": b"", **many}, is_whole=True)
        node.write(dict.fromkeys(list(many)[1:]))
        node.write({b"0": b"v", b"gone": b"", **ROWS}, is_whole=True)
        node.write({b"gone": None, b"never there": None, b"0": b"w"})
        assert {stat.S_IMODE(path.stat().st_mode) for path in tmp_path.glob("facts*")} == {0o600}
    assert found_in(tmp_path) == Copy(STAMP, {b"0": b"w", **ROWS}, False)


def _change_row(path):
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("UPDATE checked_rows SET value = ? WHERE key = ?", (b"run", b"\0job"))


def _drop_row(path):
    with closing(sqlite3.connect(path)) as db, db:
        db.execute("DELETE FROM rows WHERE key = ?", (b"space",))


def _flip(find, bit):
    def flip(path):
        data = bytearray(path.read_bytes())
        data[find(data)] ^= bit
        path.write_bytes(data)

    return flip


DAMAGES = {
    "deleted": lambda path: path.unlink(),
    "emptied": lambda path: path.write_bytes(b""),
    "truncated": lambda path: path.write_bytes(path.read_bytes()[:4200]),
    "overwritten": lambda path: path.write_bytes(b"x" * 8192),
    "a newer header": _flip(lambda data: 18, 4),
    "an unknown format": _flip(lambda data: 47, 1),
    "a renamed column": _flip(lambda data: data.index(b'checked_rows" (key') + 16, 1),
    "a schema that is no text": _flip(lambda data: data.index(b'CREATE TABLE "checked_rows') + 8, 128),
    "a changed row": _change_row,
    "a missing row": _drop_row,
}


@pytest.mark.parametrize("damage", DAMAGES)
def test_a_deleted_or_corrupt_file_is_a_lost_disk_and_not_an_empty_copy(tmp_path, damage):
    DAMAGES[damage](filled(tmp_path) / "facts.db")
    assert found_in(tmp_path) == found_in(tmp_path) == LOST
    assert (tmp_path / "facts.db.unusable").exists() == (damage != "deleted")
    assert found_in(filled(tmp_path)).rows == ROWS


def test_a_file_that_is_set_aside_replaces_no_earlier_one(tmp_path):
    for content in (b"first", b"second", b"third"):
        (filled(tmp_path) / "facts.db").write_bytes(content * 1000)
        assert found_in(tmp_path) == LOST
    assert [path.read_bytes()[:5] for path in sorted(tmp_path.glob("*unusable*"))] == [b"first", b"secon", b"third"]


def test_a_volume_that_is_away_is_not_taken_for_a_new_directory(tmp_path, monkeypatch):
    def times_out(path, **options):
        if os.path.dirname(path) == str(tmp_path):
            raise TimeoutError(110, "Connection timed out")
        return real_stat(path, **options)

    record, real_stat = (filled(tmp_path) / "record").read_bytes(), os.stat
    with monkeypatch.context() as patch, pytest.raises(StateDirectoryError, match="timed out"):
        patch.setattr(os, "stat", times_out)
        patch.setattr(type(tmp_path), "exists", os.path.exists)  # as in Python 3.14: any error gives False
        StateDirectory(tmp_path, "c", 1)
    assert (tmp_path / "record").read_bytes() == record


@pytest.mark.parametrize("has_log", [True, False])
def test_a_crash_loses_nothing_unless_the_log_is_deleted(tmp_path, has_log):
    with closing(Started(filled(tmp_path / "running"))) as node:
        node.write({b"\0job": b"ran again"})
        shutil.copytree(tmp_path / "running", tmp_path / "crashed")
    if not has_log:
        (tmp_path / "crashed/facts.db-wal").unlink()
    assert found_in(tmp_path / "crashed").rows.get(b"\0job") == (b"ran again" if has_log else None)


def test_the_file_of_another_node_is_no_copy(tmp_path):
    StoreFile(filled(tmp_path), "facts", "c", 2).create(Copy(STAMP, ROWS))
    assert found_in(tmp_path) == LOST


def test_the_file_of_a_later_release_is_refused_and_kept(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(store_file, "FORMAT", store_file.FORMAT + 1)
        filled(tmp_path)
    with closing(StateDirectory(tmp_path, "c", 1)) as directory, pytest.raises(StateDirectoryError, match="later"):
        directory.open_store("facts")
    assert not (tmp_path / "facts.db.unusable").exists()


def test_a_directory_of_the_last_release_is_an_empty_copy(tmp_path):
    start_last_release(tmp_path)
    (tmp_path / "stores").unlink()
    assert found_in(tmp_path) == found_in(tmp_path) == Copy(EMPTY, {}, False)


def test_no_row_returns_after_the_last_release_has_run(tmp_path):
    start_last_release(filled(tmp_path))
    StateDirectory(tmp_path, "c", 1).close()  # a command that opens no store must not hide that
    assert found_in(tmp_path) == LOST


@pytest.mark.parametrize("content", [None, b"", b"x" * 40])
def test_without_the_list_of_stores_no_copy_is_trusted(tmp_path, content):
    path = filled(tmp_path) / "stores"
    path.unlink() if content is None else path.write_bytes(content)
    assert found_in(tmp_path) == LOST


@pytest.mark.parametrize("name", ["stores", "incarnation"])
def test_a_copy_that_is_not_trusted_is_set_aside_as_it_may_be_the_only_one(tmp_path, name):
    (filled(tmp_path) / name).unlink()
    assert found_in(tmp_path) == found_in(tmp_path) == LOST
    with contextlib.closing(sqlite3.connect(tmp_path / "facts.db.unusable")) as db:
        assert ROWS.items() <= set(db.execute("SELECT key, value FROM rows"))


def test_a_start_that_fails_does_not_replace_the_copy_that_was_set_aside(tmp_path, monkeypatch):
    def disk_is_full(*args):
        raise sqlite3.OperationalError("database or disk is full")

    (filled(tmp_path) / "stores").unlink()
    with monkeypatch.context() as patch, contextlib.closing(StateDirectory(tmp_path, "c", 1)) as state:
        patch.setattr(StoreFile, "_commit", disk_is_full)
        with pytest.raises(StateDirectoryError, match="disk is full"):
            state.open_store("facts")
    assert found_in(tmp_path) == LOST
    with contextlib.closing(sqlite3.connect(tmp_path / "facts.db.unusable")) as db:
        assert ROWS.items() <= set(db.execute("SELECT key, value FROM rows"))


def test_a_crash_between_the_list_and_the_incarnation_keeps_the_copy(tmp_path):
    before = (filled(tmp_path) / "incarnation").read_bytes()
    for _ in range(2):
        StateDirectory(tmp_path, "c", 1).close()
        (tmp_path / "incarnation").write_bytes(before)
    assert found_in(tmp_path).rows == ROWS


@pytest.mark.parametrize("error", [sqlite3.OperationalError("disk is full"), sqlite3.DatabaseError("malformed")])
def test_a_write_that_fails_is_reported_and_repeated(tmp_path, monkeypatch, error):
    commit, errors = StoreFile._commit, [error]

    def fails_once(*args):
        if errors:
            raise errors.pop()
        commit(*args)

    monkeypatch.setattr(store_file, "RETRY_S", 0)
    with closing(Started(filled(tmp_path))) as node:
        monkeypatch.setattr(StoreFile, "_commit", fails_once)
        assert node.write({b"space": None, b"new": b"1"}) == str(error)
        assert node.results.get(timeout=30) == ""
    assert found_in(tmp_path).rows == {b"\0job": b"ran", b"new": b"1"}


def test_a_new_node_ignores_the_copy_that_the_last_release_has_left_behind(tmp_path):
    for path in list(filled(tmp_path).iterdir()):
        if not path.name.startswith(("facts", "stores")):
            path.unlink()
    assert found_in(tmp_path) == Copy()
    assert (tmp_path / "facts.db.unusable").exists()


def test_a_deleted_node_leaves_no_rows(tmp_path):
    delete_node(filled(tmp_path), with_data=True)
    assert [path.name for path in tmp_path.iterdir()] == ["lock"]


def test_the_parents_of_a_new_directory_are_synced(tmp_path, monkeypatch):
    synced = []
    monkeypatch.setattr("os.fsync", lambda fd: synced.append(os.fstat(fd).st_ino))
    StateDirectory(tmp_path / "new/state", "c", 1).close()
    assert {tmp_path.stat().st_ino, (tmp_path / "new").stat().st_ino} <= set(synced)
