"""A running node finds what has happened to its file, and loses no more than is unreadable."""

import errno
import os
import queue
import shutil
import sqlite3
import threading
from contextlib import closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.waiting import until
from vsync.runtime.storage import database, store_file, verifier
from vsync.runtime.storage.salvage import salvage
from vsync.runtime.storage.store_file import StoreFile
from vsync.store.blocks import ReadBlock, key_of
from vsync.store.copies import Copy, Stamp
from vsync.store.store import WriteRows
from vsync.types.views import RingId

STAMP = Stamp(RingId(9, 1), 5)
ROWS = {b"%d" % number: b"row %d." % number for number in range(1000)}
BLOCKS = {key_of((9, 1, number), data): data for number, data in enumerate([b"first block", b"second block"])}
FIRST, SECOND = BLOCKS


class Running:
    """The file of a node that has merged its log."""

    def __init__(self, path):
        self.path, self.results = path / "states.db", queue.SimpleQueue()
        self.lost, self.blocks, self.set_aside = [], [], []
        StoreFile(path, "states", "c", 1).create(Copy())
        for rows, blocks in ((ROWS, BLOCKS), ({}, {})):
            self.file = file = StoreFile(path, "states", "c", 1)
            file.on_room, file.on_set_aside = lambda room, lost: self.lost.extend(lost), self.set_aside.append
            file.on_block = lambda *news: self.blocks.append(news)
            file.read()
            assert self.do(WriteRows("states", STAMP, rows, False, blocks)) == ""
            if rows:
                file.close()

    def do(self, job):
        self.file.put(job, self.results.put)
        return self.results.get(timeout=30)

    def overwrite(self, old, new):
        with self.path.open("r+b", buffering=0) as file:
            os.pwrite(file.fileno(), new, file.read().rindex(old))

    def found_by_next_start(self):
        self.file.close()
        copy = StoreFile(self.path.parent, "states", "c", 1).read()
        assert (copy.stamp, copy.rows) == (STAMP, ROWS)
        with closing(database.connect(self.path)) as db:
            return {key: database.read_block(db, key) for key in copy.blocks}


@pytest.fixture
def node(tmp_path, monkeypatch):
    for name in ("IDLE_S", "CHECK_S"):
        monkeypatch.setattr(store_file, name, 0.005)
    monkeypatch.setattr(store_file, "CLOSE_S", 30)
    monkeypatch.setattr(verifier, "PASS_S", 0)
    node = Running(tmp_path)
    yield node
    node.file.close()


def test_a_corrupt_block_is_reported_and_so_is_its_recovery(node):
    node.overwrite(b"first block", b"worst block")
    until(lambda: node.blocks, "the report")
    node.overwrite(b"worst block", b"first block")
    until(lambda: node.blocks[-1] == (FIRST, b"first block"), "the recovery")
    assert (set(node.blocks[:-1]), node.set_aside) == ({(FIRST, None)}, [])


def test_a_corrupt_row_is_rewritten_from_memory_and_costs_no_block(node):
    node.overwrite(b"row 777.", b"row 666.")
    (old,) = until(lambda: node.set_aside, "the repair")
    assert (node.lost, node.found_by_next_start()) == ([], BLOCKS)
    assert b"row 777." not in old.read_bytes()


def test_a_rewritten_file_lacks_only_the_corrupt_block(node):
    node.overwrite(b"first block", b"worst block")
    node.overwrite(b"row 777.", b"row 666.")
    until(lambda: node.set_aside, "the repair")
    assert (node.lost, node.found_by_next_start()) == ([FIRST], {SECOND: BLOCKS[SECOND]})


@pytest.mark.parametrize("pattern", ["states.db", "states.db-wal", "states.*"])
@pytest.mark.parametrize("stops", [False, True], ids=["running", "stopping"])
def test_files_that_are_deleted_under_a_running_node_return(node, monkeypatch, pattern, stops):
    if stops:
        monkeypatch.setattr(store_file, "CHECK_S", 3600)
        until(
            lambda: node.file._check_at > store_file.time.monotonic() + 1000 and node.do(ReadBlock("states", FIRST))
        )
    deleted = sorted(node.path.parent.glob(pattern))
    for path in deleted:
        path.unlink(missing_ok=True)
    if not stops:
        until(deleted[0].exists, "the new file")
        assert node.do(WriteRows("states", STAMP, {}, False)) == ""
    assert (node.found_by_next_start(), node.lost) == (BLOCKS, [])


def test_a_file_that_somebody_has_put_in_its_place_is_kept(node):
    (other := node.path.with_name("other")).write_bytes(b"restored by hand")
    other.replace(node.path)
    until(node.path.with_name("states.db.unusable").exists, "the new file")
    assert (node.found_by_next_start(), node.set_aside) == (BLOCKS, [])
    assert node.path.with_name("states.db.unusable").read_bytes() == b"restored by hand"


def test_a_deleted_file_stays_open_while_the_disk_has_no_room_for_a_new_one(node, monkeypatch):
    def disk_is_full(db):
        attempts.append(db)
        raise sqlite3.OperationalError("database or disk is full")

    attempts = []
    with monkeypatch.context() as patch:
        patch.setattr(database, "merge_log", disk_is_full)
        node.path.unlink()
        until(lambda: len(attempts) > 2, "several attempts")
        assert node.do(ReadBlock("states", FIRST)) == BLOCKS[FIRST]
    assert node.found_by_next_start() == BLOCKS


@pytest.mark.parametrize("is_replaced", [False, True], ids=["deleted", "replaced"])
def test_a_rename_that_fails_is_repeated_with_the_same_copy(node, monkeypatch, is_replaced):
    def fails_at_first(path, target, replace=Path.replace):
        if len(attempts) < 5:
            attempts.append(path)
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        return replace(path, target)

    attempts = []
    monkeypatch.setattr(Path, "replace", fails_at_first)
    if is_replaced:
        StoreFile(node.path.parent, "other", "c", 2).create(Copy())
        os.replace(node.path.with_name("other.db"), node.path)
    else:
        node.path.unlink()
    until(lambda: node.file._is_name_unsynced, "the new file")
    assert (node.found_by_next_start(), node.lost) == (BLOCKS, [])


def test_a_copy_that_cannot_fit_is_not_begun(node, monkeypatch):
    """Each attempt would fill the disk for all other files."""
    keep = WriteRows("states", STAMP, {}, False, keeps_previous=True)
    monkeypatch.setattr(store_file, "RETRY_S", 0.01)
    with monkeypatch.context() as patch:
        patch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(total=1 << 30, free=1000))
        assert node.do(keep) != ""
    until(lambda: node.results.get(timeout=30) == "", "the copy")
    assert [path.name for path in node.path.parent.glob("*.db.*")] == ["states.db.diverged"]


def test_a_thread_that_has_outlasted_its_node_leaves_the_file_of_the_next_node_alone(node, monkeypatch):
    hangs, goes_on = threading.Event(), threading.Event()
    node.file.put(ReadBlock("states", FIRST), lambda data: (hangs.set(), goes_on.wait(30)))
    assert hangs.wait(30)
    monkeypatch.setattr(store_file, "CLOSE_S", 0)
    node.file.close()
    StoreFile(node.path.parent, "states", "c", 2).create(Copy(None, {b"next": b"node"}))
    goes_on.set()
    until(lambda: not node.file._thread.is_alive(), "the end of the thread")
    assert StoreFile(node.path.parent, "states", "c", 2).read().rows == {b"next": b"node"}


def test_a_start_with_an_intact_file_deletes_a_copy_that_a_crash_has_interrupted(node):
    node.file.close()
    for name in ("states.db.new", "states.db.new-wal"):
        node.path.with_name(name).touch()
    assert (node.found_by_next_start(), list(node.path.parent.glob("*.new*"))) == (BLOCKS, [])


def test_a_start_without_the_file_keeps_a_copy_that_a_crash_has_interrupted(node):
    node.file.close()
    node.path.replace(node.path.with_name("states.db.new"))
    for _ in range(2):
        assert StoreFile(node.path.parent, "states", "c", 1).read().stamp is None
    with closing(salvage(node.path.with_name("states.db.unusable"))) as found:
        assert found.saved.stamp == STAMP
