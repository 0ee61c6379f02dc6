"""A disk that fails for a moment loses nothing. The failures are imitated where SQLite and Python report them."""

import errno
import os
import queue
import shutil
import sqlite3
from contextlib import ExitStack, closing
from pathlib import Path

import pytest

from tests.mutation import fails_with, reverted
from tests.waiting import until
from vsync.errors import StateDirectoryError
from vsync.runtime.storage import store_file, verifier
from vsync.runtime.storage.store_file import StoreFile
from vsync.store.blocks import ReadBlock, key_of
from vsync.store.copies import Copy, Stamp
from vsync.store.store import WriteRows
from vsync.types.views import RingId

STAMP = Stamp(RingId(9, 1), 5)
BLOCK = b"a checkpoint"
KEY = key_of((9, 1, 0), BLOCK)
MALFORMED = "database disk image is malformed"  # what SQLite makes of EIO


class Opened:
    """The file of a running node."""

    def __init__(self, path):
        self.file, self.results, self.wipes = StoreFile(path, "states", "c", 1), queue.SimpleQueue(), 0
        self.file.on_room, self.close = self._measured, self.file.close
        self.found = self.file.read()

    def _measured(self, room, lost):
        self.wipes += bool(lost)

    def result(self):
        return self.results.get(timeout=30)

    def do(self, job):
        self.file.put(job, self.results.put)
        return self.result()

    def write(self, value, blocks=None):
        return self.do(WriteRows("states", STAMP, {b"row": value}, False, blocks or {}))

    def finish_write(self):
        while self.result():
            pass


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """Its file has a row and a block."""
    monkeypatch.setattr(store_file, "RETRY_S", 0.01)
    (path := tmp_path / "node").mkdir()
    StoreFile(path, "states", "c", 1).create(Copy())
    with closing(Opened(path)) as node:
        assert node.write(b"first", {KEY: BLOCK}) == ""
    return path


def assert_intact(folder, value):
    with closing(Opened(folder)) as node:
        assert node.found == Copy(STAMP, {b"row": value}, False, (KEY,))
        assert node.do(ReadBlock("states", KEY)) == BLOCK
    assert not list(folder.glob("*unusable*"))


def connect_with(monkeypatch, factory):
    connect = sqlite3.connect
    monkeypatch.setattr(sqlite3, "connect", lambda *args, **options: connect(*args, factory=factory, **options))


class Syncs:
    """From the write of ``during`` on, every sync fails, until the test clears ``is_down``.

    Linux marks the pages of a failed sync as clean, so they reach the disk only if they are written again.
    """

    def __init__(self, folder, monkeypatch):
        self.is_down, self._folder, self._unsynced = False, folder, b""
        syncs, log = self, folder / "states.db-wal"

        class Connection(sqlite3.Connection):
            def execute(self, statement, values=()):
                if b"during" in values and not syncs._unsynced:
                    start = log.stat().st_size
                    super().execute(statement, values)
                    syncs.is_down, syncs._unsynced = True, log.read_bytes()[start:]
                if syncs.is_down and not statement.lstrip().startswith("SELECT"):
                    error = sqlite3.OperationalError("disk I/O error")
                    error.sqlite_errorcode = sqlite3.SQLITE_IOERR_FSYNC
                    raise error
                return super().execute(statement, values)

            def close(self):
                """Closing merges the log, but not while the disk fails."""
                files = {path: path.read_bytes() for path in folder.glob("states.db*") if syncs.is_down}
                super().close()
                for path, content in files.items():
                    path.write_bytes(content)

        connect_with(monkeypatch, Connection)

    def cut_power(self):
        """Return a directory with what the disk has."""
        disk = shutil.copytree(self._folder, self._folder.with_name("after the power cut"))
        log = disk / "states.db-wal"
        log.write_bytes(log.read_bytes().replace(self._unsynced, bytes(len(self._unsynced))))
        return disk


@fails_with(reverted(StoreFile._carry_out, "database.merge_log(db)", "pass"))
@pytest.mark.parametrize("restarts", [False, True], ids=["repeated", "restarted"])
def test_the_writes_after_a_failed_sync_survive_a_power_cut(folder, monkeypatch, restarts):
    syncs = Syncs(folder, monkeypatch)
    with ExitStack() as stack:
        node = stack.enter_context(closing(Opened(folder)))
        assert node.write(b"before") == ""
        assert (node.write(b"during"), node.result()) == ("disk I/O error",) * 2
        if restarts:
            node.close()
            node = stack.enter_context(closing(Opened(folder)))
        syncs.is_down = False
        if not restarts:
            node.finish_write()
        assert node.write(b"after") == ""
        disk = syncs.cut_power()
    assert_intact(disk, b"after")


class Reads:
    """The next ``failures`` statements fail. So does every read by Python while ``is_down`` is set."""

    def __init__(self, monkeypatch):
        self.failures, self.is_down = 0, False
        reads, open_path = self, Path.open

        class Connection(sqlite3.Connection):
            def execute(self, *args):
                if reads.failures or reads.is_down:
                    reads.failures = max(reads.failures - 1, 0)
                    raise sqlite3.DatabaseError(MALFORMED)
                return super().execute(*args)

        def failing_open(path, *args, **options):
            if self.is_down and path.name == "states.db":
                raise OSError(errno.EIO, os.strerror(errno.EIO))
            return open_path(path, *args, **options)

        connect_with(monkeypatch, Connection)
        monkeypatch.setattr(Path, "open", failing_open)


@pytest.fixture
def reads(folder, monkeypatch):
    return Reads(monkeypatch)


def test_one_failed_read_at_the_start_keeps_the_file(folder, reads):
    reads.failures = 1
    assert_intact(folder, b"first")


def test_one_failed_read_during_a_write_keeps_the_file(folder, reads):
    with closing(Opened(folder)) as node:
        reads.failures = 1
        assert (node.write(b"second"), node.result(), node.wipes) == (MALFORMED, "", 0)
    assert_intact(folder, b"second")


def test_one_failed_read_of_a_block_is_repeated(folder, reads):
    with closing(Opened(folder)) as node:
        reads.failures = 1
        assert node.do(ReadBlock("states", KEY)) == BLOCK


def test_a_start_that_cannot_read_the_file_fails_and_keeps_it(folder, reads):
    reads.is_down = True
    with pytest.raises(StateDirectoryError, match=os.strerror(errno.EIO)):
        Opened(folder)
    reads.is_down = False
    assert_intact(folder, b"first")


def test_a_write_waits_until_the_file_can_be_read_again(folder, reads):
    with closing(Opened(folder)) as node:
        reads.is_down = True
        assert all([node.write(b"second"), *(node.result() for _ in range(3))])
        reads.is_down = False
        node.finish_write()
        assert node.wipes == 0
    assert_intact(folder, b"second")


def test_a_check_during_an_outage_keeps_the_file(folder, reads, monkeypatch):
    monkeypatch.setattr(store_file, "IDLE_S", 0.001)
    monkeypatch.setattr(store_file, "CHECK_S", 0.001)
    monkeypatch.setattr(verifier, "PASS_S", 0)
    failures, after_failure = [], StoreFile._after_failure
    monkeypatch.setattr(StoreFile, "_after_failure", lambda *args: failures.append(1) or after_failure(*args))
    with closing(Opened(folder)) as node:
        assert node.write(b"second") == ""
        reads.is_down = True
        until(lambda: len(failures) > 5, "several failed checks")
        reads.is_down = False
        assert (node.write(b"third"), node.wipes) == ("", 0)
    assert_intact(folder, b"third")


def test_a_volume_that_is_away_is_not_taken_for_a_missing_file(folder, monkeypatch):
    stat = os.stat

    def times_out(path, **options):
        if str(path).startswith(str(folder)):
            raise OSError(errno.ETIMEDOUT, os.strerror(errno.ETIMEDOUT))
        return stat(path, **options)

    with closing(Opened(folder)) as node:
        with monkeypatch.context() as patch:
            patch.setattr(os, "stat", times_out)
            patch.setattr(Path, "exists", os.path.exists)  # as in Python 3.14: any error gives False
            problems = [node.write(b"second"), *(node.result() for _ in range(3))]
        node.finish_write()
        assert node.wipes == 0
        assert all(os.strerror(errno.ETIMEDOUT) in problem for problem in problems)
    assert_intact(folder, b"second")
