"""The reserve lets a node under a quota go on. The quota is imitated where Python and SQLite report it."""

import errno
import os
import queue
import shutil
import sqlite3
from contextlib import closing, suppress
from types import SimpleNamespace

import pytest

import dlm
import vsync
from tests.live.disks import small_disk
from tests.mutation import fails_with, reverted
from tests.vsync.memory_nodes import WAIT
from tests.vsync.replicas.programs import Log
from tests.waiting import until
from vsync.runtime.storage import reserve, store_file
from vsync.runtime.storage.reserve import FILE, STEP, Reserve
from vsync.runtime.storage.state_directory import StateDirectory, delete_node
from vsync.runtime.storage.store_file import StoreFile
from vsync.store.blocks import PLENTY, key_of
from vsync.store.copies import Copy, Stamp
from vsync.store.store import WriteRows
from vsync.transport.in_memory import MemoryHub
from vsync.types.views import ClusterConfig, Peer, RingId

EXCEEDED = OSError(errno.EDQUOT, "Disk quota exceeded")


@pytest.fixture
def quota(monkeypatch):
    """The reserve can have ``quota.size`` bytes. The files are sparse, and the disk reports no size."""

    def allocate(fd, offset, size):
        if offset + size > quota.size:
            raise EXCEEDED
        os.ftruncate(fd, max(offset + size, os.fstat(fd).st_size))

    quota = SimpleNamespace(size=1 << 40)
    monkeypatch.setattr(os, "posix_fallocate", allocate)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(total=0))
    return quota


def beside(folder, size):
    with (folder / "states.db").open("ab") as file:
        file.truncate(size)
    return Reserve(folder / "states.db")


def held(folder):
    return (folder / FILE).stat().st_size // STEP if (folder / FILE).exists() else None


def test_it_is_real_space_that_follows_the_store_and_exists_only_beside_blocks(tmp_path):
    space = beside(tmp_path, 10_000)
    space.free_bytes(has_blocks=False)
    assert held(tmp_path) is None
    space.free_bytes(has_blocks=True)
    assert (held(tmp_path), (tmp_path / FILE).stat().st_blocks * 512 >= STEP) == (4, True)
    space.prepare(STEP)
    space.free_bytes(has_blocks=True)
    assert held(tmp_path) == 6
    space.free_bytes(has_blocks=True)
    assert held(tmp_path) == 4
    space.free_bytes(has_blocks=False)
    assert held(tmp_path) is None


def test_the_quota_is_the_free_space_until_the_reserve_fits_twice(tmp_path, quota):
    space = beside(tmp_path, 1 << 30)
    assert (space.free_bytes(True) > PLENTY, held(tmp_path)) == (True, 32)
    assert reserve.release_after(EXCEEDED, tmp_path)
    quota.size = 63 * STEP
    space.prepare(100)
    assert (space.free_bytes(True), held(tmp_path)) == (63 * STEP, None)
    quota.size += STEP
    assert (space.free_bytes(True) > PLENTY, held(tmp_path)) == (True, 32)


def test_a_reserve_that_cannot_grow_is_released(tmp_path, quota):
    space = beside(tmp_path, 4 * STEP)
    space.free_bytes(True)
    quota.size = 7 * STEP
    space.prepare(STEP)
    assert (space.free_bytes(True), held(tmp_path)) == (7 * STEP, None)


def test_a_file_system_that_cannot_allocate_still_takes_data(tmp_path, quota, monkeypatch):
    def allocate(*_):
        raise OSError(errno.EOPNOTSUPP, "Operation not supported")

    monkeypatch.setattr(os, "posix_fallocate", allocate)
    assert (beside(tmp_path, 0).free_bytes(True) > PLENTY, held(tmp_path)) == (True, None)


@fails_with(reverted(reserve.release_after, "(directory / FILE).unlink()", "pass"))
@pytest.mark.parametrize("store", ["facts", "states"])
def test_a_write_that_exceeds_the_quota_succeeds_in_the_reserve(tmp_path, store, monkeypatch):
    file, results, commit = StoreFile(tmp_path, store, "c", 1), queue.SimpleQueue(), StoreFile._commit
    file.create(Copy())
    (tmp_path / FILE).touch()

    def commit_within_quota(*args):
        if (tmp_path / FILE).exists():
            error = sqlite3.OperationalError("disk I/O error")
            error.sqlite_errorcode, error.sqlite_errorname = sqlite3.SQLITE_IOERR_WRITE, "SQLITE_IOERR_WRITE"
            raise error
        commit(*args)

    monkeypatch.setattr(StoreFile, "_commit", commit_within_quota)
    monkeypatch.setattr(store_file, "RETRY_S", 0.01)
    with closing(file):
        file.put(WriteRows(store, Stamp(RingId(9, 1), 5), {}, False, {key_of((9, 1, 5), b"x"): b"x"}), results.put)
        assert [results.get(timeout=WAIT) for _ in range(2)] == ["disk I/O error", ""]


def test_a_node_starts_in_its_reserve_and_deletes_it_when_it_leaves(tmp_path, monkeypatch):
    def sync(fd):
        if (tmp_path / FILE).exists():
            raise EXCEEDED

    StateDirectory(tmp_path, "c", 1).close()
    (tmp_path / FILE).touch()
    monkeypatch.setattr(os, "fsync", sync)
    StateDirectory(tmp_path, "c", 1).close()
    (tmp_path / FILE).touch()
    delete_node(tmp_path, with_data=True)
    assert [path.name for path in tmp_path.iterdir()] == ["lock"]


@pytest.mark.long
@pytest.mark.parametrize("is_filled_by_others", [False, True])
def test_a_node_whose_quota_is_full_counts_restarts_and_can_be_emptied(tmp_path, monkeypatch, is_filled_by_others):
    """A small file system that reports much free space behaves like a quota."""

    def started():
        config = ClusterConfig("test", 1, (Peer(1, "a", ("127.0.0.1:1",)),))
        return vsync.Node(config=config, transport=MemoryHub().transport(1), state_dir=folder / "state")

    def succeeds(call, *args):
        try:
            call(*args, timeout=WAIT)
        except vsync.RequestFailed as error:
            if error.code != "no_space":
                raise
            return False
        return True

    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(total=1 << 40, free=1 << 40))
    monkeypatch.setattr(store_file, "IDLE_S", 0.1)
    with small_disk(tmp_path / "disk", kib=40 << 10) as folder:
        with started() as node, dlm.Client(node) as client, vsync.ReplicatedDict(node, "cache") as cache:
            for key in range(12 if is_filled_by_others else 200):
                if not succeeds(cache.set, key, bytes(500_000)):
                    break
            if is_filled_by_others:
                with suppress(OSError), (folder / "other").open("wb", buffering=0) as other:
                    while True:
                        other.write(bytes(1 << 16))
            assert [client.counter("c").add(timeout=WAIT) for _ in range(100)][-1] == 100
            until(lambda: not succeeds(cache.set, "more", bytes(20_000)), "the refusal", WAIT)
        with started() as node, vsync.ReplicatedDict(node, "cache") as cache:
            assert len(cache.keys(timeout=WAIT)) >= 12
            until(lambda: succeeds(cache.clear), "the removal", WAIT)
            until(lambda: succeeds(cache.set, "more", bytes(20_000)), "room for data", WAIT)
            until(lambda: held(folder / "state") == 4, "a small reserve", WAIT)


@pytest.mark.long
@pytest.mark.parametrize("free_mb", [5, 12, 20])
def test_false_removals_stop_neither_counters_nor_the_deletion_of_their_state(tmp_path, monkeypatch, free_mb):
    monkeypatch.setattr(store_file, "IDLE_S", 0.1)
    config = ClusterConfig("test", 1, (Peer(1, "a", ("127.0.0.1:1",)),))
    with (
        small_disk(tmp_path / "disk", kib=128 << 10) as folder,
        vsync.Node(config=config, transport=MemoryHub().transport(1), state_dir=folder / "state") as node,
        dlm.Client(node) as client,
        Log().open(node, "log") as replica,
    ):
        replica.sync(WAIT)
        with (folder / "other").open("wb") as other:
            os.posix_fallocate(other.fileno(), 0, shutil.disk_usage(folder).free - (free_mb << 20))
        until(lambda: node.status()["services"]["states"]["shortage"], "the shortage")
        with pytest.raises((vsync.RequestFailed, TimeoutError)):
            for _ in range(100):
                for each in [replica.submit(bytes(500_000), shrinks=True) for _ in range(8)]:
                    each.result(3)
        assert [client.counter("c").add(timeout=WAIT) for _ in range(1200)][-1] == 1200
        vsync.delete_state(node, "log", timeout=WAIT)


@pytest.mark.long
@pytest.mark.parametrize("free_kib", [64, 1024])
@pytest.mark.parametrize("is_quota", [False, True])
def test_the_first_start_after_an_upgrade_leaves_the_last_space_for_writes(
    tmp_path, monkeypatch, free_kib, is_quota
):
    rows, results = {b"%05d" % number: bytes(100) for number in range(20_000)}, queue.SimpleQueue()
    monkeypatch.setattr(store_file, "RETRY_S", 0.01)
    with small_disk(tmp_path / "disk", kib=16 << 10) as folder:
        StoreFile(folder, "facts", "c", 1).create(Copy(None, rows))
        with closing(sqlite3.connect(folder / "facts.db")) as db:
            db.executescript("""
                DROP VIEW rows; ALTER TABLE checked_rows DROP COLUMN checksum;
                ALTER TABLE checked_rows RENAME TO rows; VACUUM
            """)
        with (folder / "other").open("wb") as other:
            os.posix_fallocate(other.fileno(), 0, shutil.disk_usage(folder).free - (free_kib << 10))
        if is_quota:
            monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(total=1 << 40, free=1 << 40))
        with closing(StoreFile(folder, "facts", "c", 1)) as file:
            assert file.read().rows == rows
            file.put(WriteRows("facts", Stamp(RingId(9, 1), 5), {b"00000": None}, False), results.put)
            assert any(results.get(timeout=WAIT) == "" for _ in range(3))
