"""The blocks of a store in a real file: reads, corruption, the room on the disk, and shrinking."""

import os
import queue
import shutil
import sqlite3
from contextlib import closing
from types import SimpleNamespace

import pytest

from tests.waiting import until
from vsync.ring.state_record import StateRecord
from vsync.runtime.storage import store_file
from vsync.runtime.storage.state_directory import StateDirectory, delete_node
from vsync.store.blocks import PLENTY, RESERVE_BYTES, ReadBlock, key_of
from vsync.store.copies import Copy, Stamp
from vsync.store.store import WriteRows
from vsync.types.views import RingId

MB = 1 << 20
STAMP = Stamp(RingId(9, 1), 5)
ROWS = {b"s": b"a state"}


def blocks(count, size=MB // 4, first=0):
    contents = {number: bytes([number % 256]) * size for number in range(first, first + count)}
    return {key_of((9, 1, number), data): data for number, data in contents.items()}


class Started:
    """The directory of a running node."""

    def __init__(self, path):
        self.directory = StateDirectory(path, "c", 1)
        self.directory.write(StateRecord(9).encode())
        self.facts, self.found = map(self.directory.open_store, ("facts", "states"))
        self.file, self.results = self.directory.opened_stores["states"], queue.SimpleQueue()
        self.room, self.lost, self.close = PLENTY, [], self.directory.close
        self.file.on_room = self._measured

    def _measured(self, room, lost):
        self.room = room
        self.lost += lost

    def _do(self, job):
        self.file.put(job, self.results.put)
        return self.results.get(timeout=30)

    def write(self, blocks):
        return self._do(WriteRows("states", STAMP, ROWS, False, blocks))

    def read(self, key):
        return self._do(ReadBlock("states", key))


@pytest.fixture(autouse=True)
def _short_pauses(monkeypatch):
    monkeypatch.setattr(store_file, "IDLE_S", 0.01)
    monkeypatch.setattr(store_file, "RETRY_S", 0.01)


@pytest.fixture
def disk(tmp_path, monkeypatch):
    """Its free space is ``size`` minus the files."""

    def usage(path):
        used = sum(each.stat().st_size for each in tmp_path.glob("states.*"))
        return SimpleNamespace(total=disk.size, free=disk.size - used)

    disk = SimpleNamespace(size=1 << 40)
    monkeypatch.setattr(shutil, "disk_usage", usage)
    return disk


def filled(path, content):
    with closing(Started(path)) as node:
        assert node.write(content) == ""
    return path / "states.db"


def test_the_next_start_finds_the_keys_and_reads_the_blocks(tmp_path):
    (deleted, _), (kept, data) = (content := blocks(2)).items()
    filled(tmp_path, content)
    filled(tmp_path, {deleted: None})
    with closing(Started(tmp_path)) as node:
        assert node.found == Copy(STAMP, ROWS, False, (kept,))
        assert (node.read(kept), node.read(deleted)) == (data, None)


@pytest.mark.parametrize("key", [b"short", 5, None])
def test_a_corrupt_key_is_not_taken_for_a_block(tmp_path, key):
    with closing(sqlite3.connect(filled(tmp_path, blocks(1)))) as db, db:
        db.execute("UPDATE blocks SET key = ?", (key,))
    with closing(Started(tmp_path)) as node:
        assert node.found == Copy(STAMP, ROWS, False)


def test_a_corrupt_block_cannot_be_read_until_it_is_written_again(tmp_path):
    (bad, data), (other, other_data) = (content := blocks(2, first=1)).items()
    path = filled(tmp_path, content)
    with path.open("r+b") as file:  # an overflow page begins with the number of the next one
        file.seek((path.read_bytes().index(data[:4000]) // 4096 + 2) * 4096)
        file.write(b"\x7f" * 4096)
    with closing(Started(tmp_path)) as node:
        assert (node.read(bad), node.read(other)) == (None, other_data)
        assert node.write({bad: data}) == ""
        assert (node.read(bad), node.read(other), node.lost) == (data, other_data, [])


def test_a_file_that_becomes_corrupt_is_replaced_and_its_blocks_are_reported_lost(tmp_path):
    (lost, _), (new, data) = *blocks(1).items(), *blocks(1, first=1).items()
    path = filled(tmp_path, blocks(1))
    with closing(Started(tmp_path)) as node:
        os.truncate(path, 5 * 4096)
        assert "malformed" in node.write({new: data})
        assert "malformed" in node.results.get(timeout=30)  # once could have been a failed read
        assert (node.results.get(timeout=30), node.lost) == ("", [lost])
        assert (node.read(new), node.read(lost)) == (data, None)
    with closing(Started(tmp_path)) as node:
        assert node.found == Copy(STAMP, ROWS, False, (new,))


@pytest.mark.parametrize("is_deleted", [False, True])
def test_the_room_is_still_measured_after_a_failed_read(tmp_path, disk, is_deleted):
    path = filled(tmp_path, content := blocks(1))
    with closing(Started(tmp_path)) as node:
        path.unlink() if is_deleted else os.truncate(path, 5 * 4096)
        assert node.read(*content) is None
        disk.size = RESERVE_BYTES + 10 * MB
        until(lambda: 0 < node.room <= 10 * MB, "a measurement")


def test_a_file_system_that_reports_no_size_has_room(tmp_path, disk):
    disk.size = 0
    with closing(Started(tmp_path)) as node:
        assert (node.write(blocks(1)), node.room) == ("", PLENTY)


def test_the_room_follows_writes_and_other_users_of_the_disk(tmp_path, disk):
    with closing(Started(tmp_path)) as node:
        disk.size = RESERVE_BYTES + 20 * MB
        node.write(blocks(4))
        assert 17 * MB <= node.room < 19 * MB
        disk.size = 10 * MB
        until(lambda: node.room < 0, "the lack of room")
        disk.size = 1 << 40
        until(lambda: node.room == PLENTY, "the room")


@pytest.mark.parametrize(
    ("free_mb", "count"),
    [(1 << 20, 80), (1 << 20, 12), (10, 16)],
    ids=["much unused", "mostly unused", "little free"],
)
def test_a_deletion_returns_its_space_to_the_file_system(tmp_path, disk, free_mb, count):
    filled(tmp_path, content := blocks(count))
    disk.size = (free_mb + count // 4) * MB
    with closing(Started(tmp_path)) as node:
        node.write(dict.fromkeys(content))
        until(lambda: sum(each.stat().st_size for each in tmp_path.glob("states.*")) < 2 * MB, "smaller files")


def test_the_last_release_outdates_the_facts_but_not_the_states(tmp_path):
    filled(tmp_path, content := blocks(1))
    with closing(StateDirectory(tmp_path, "c", 1)) as directory:  # it takes the next incarnation, and nothing else
        directory._store("incarnation", (directory.incarnation + 1).to_bytes(8))
    StateDirectory(tmp_path, "c", 1).close()
    for _ in range(2):
        with closing(Started(tmp_path)) as node:
            assert (node.facts.stamp, node.facts.is_new) == (None, False)
            assert node.found == Copy(STAMP, ROWS, False, (*content,))


@pytest.mark.parametrize("name", ["stores", "states.db"])
def test_states_without_their_file_or_its_entry_are_a_lost_copy(tmp_path, name):
    filled(tmp_path, blocks(1)).with_name(name).unlink()
    with closing(Started(tmp_path)) as node:
        assert (node.found.stamp, node.found.is_new) == (None, False)


def test_a_deleted_node_leaves_no_states(tmp_path):
    delete_node(filled(tmp_path, blocks(1)).parent, with_data=True)
    assert [path.name for path in tmp_path.iterdir()] == ["lock"]
