"""Corruption costs only the rows and the states that it hits."""

import queue
import shutil
import sqlite3
from contextlib import closing

import pytest

from tests.mutation import fails_with, reverted
from vsync.errors import StateDirectoryError
from vsync.runtime.storage import store_file
from vsync.runtime.storage.salvage import salvage
from vsync.runtime.storage.store_file import StoreFile
from vsync.services.states import catalog, messages, whole_states
from vsync.services.states.catalog import BLOCK, STATE, Catalog
from vsync.services.states.messages import NOWHERE, Message
from vsync.store.copies import Copy, Stamp
from vsync.store.store import WriteRows
from vsync.types.views import RingId

STAMP = Stamp(RingId(9, 1), 5)
FACTS = {b"key %04d" % number: b"value %04d." % number * 4 for number in range(1000)}
PAGE = 4096


def write(file, rows, blocks=None):
    results = queue.SimpleQueue()
    file.put(WriteRows("", STAMP, rows, False, blocks or {}), results.put)
    assert results.get(timeout=30) == ""


@pytest.fixture(autouse=True)
def patient_close(monkeypatch):
    monkeypatch.setattr(store_file, "CLOSE_S", 30)


@pytest.fixture
def facts(tmp_path):
    StoreFile(tmp_path, "facts", "c", 1).create(Copy(STAMP, FACTS))
    return tmp_path / "facts.db"


@pytest.fixture
def states(tmp_path, monkeypatch):
    """The path and the catalog of two states. Each has two pieces, and a log of three blocks."""
    monkeypatch.setattr(catalog, "TAIL_BYTES", 1)
    made, positions = Catalog({}), iter(range(2, 100))
    made.begin_view(9, "")

    def apply(name, kind, *fields):
        made.apply(Message((9, 1), 0, kind, name, fields), (9, 1, next(positions)))

    for name in ("hit", "spared"):
        apply(name, messages.CLAIM, NOWHERE, 0, b"upload", b"", (1, 1), (0, 0, 0o660))
        for number in range(2):
            apply(name, messages.PIECE, b"upload", number, f"piece {number} of {name}".encode())
        apply(name, messages.BEGIN, b"upload", 2, 0, 0, NOWHERE, False, False, "")
        for serial in (1, 2, 3):
            apply(name, messages.WRITE, made.states[name].generation, name.encode(), serial, 0, 0, [b"write"])
    made.take_changes()
    with closing(StoreFile(tmp_path, "states", "c", 1)) as file:
        file.create(Copy())
        write(file, made.rows, made.added)
    return tmp_path / "states.db", made


def change(path, old, new):
    data = path.read_bytes()
    assert old in data
    path.write_bytes(data.replace(old, new))


def execute(path, *statement):
    with closing(sqlite3.connect(path)) as db, db:
        db.execute(*statement)


def saved_in(path):
    with closing(salvage(path)) as found:
        return found.saved


@pytest.mark.parametrize("has_log", [False, True])
def test_an_intact_file_is_read_whole_and_does_not_change(tmp_path, has_log):
    (running := tmp_path / "running").mkdir()
    with closing(StoreFile(running, "facts", "c", 1)) as file:
        file.create(Copy())
        write(file, FACTS)
        if not has_log:
            file.close()
        stopped = shutil.copytree(running, tmp_path / "stopped?#")
    before = {path: path.read_bytes() for path in stopped.iterdir()}
    with closing(salvage(stopped / "facts.db")) as found:
        assert (*found[:3], found.saved.stamp, found.saved.rows, found.saved.gaps) == (
            "facts",
            "c",
            1,
            STAMP,
            FACTS,
            "",
        )
    assert {path: path.read_bytes() for path in stopped.iterdir()} == before
    assert (stopped / "facts.db-wal" in before) == has_log


def test_a_flipped_bit_costs_one_row(facts):
    change(facts, b"value 0500.", b"value 0501.")
    saved = saved_in(facts)
    assert saved.gaps
    assert saved.rows == {key: row for key, row in FACTS.items() if key != b"key 0500"}


@pytest.mark.parametrize("has_log", [False, True])
@pytest.mark.parametrize("offset", [0, 16, 19, 21, 31, 47, 59, 100, 4090])
def test_a_corrupt_header_or_schema_costs_no_row(facts, offset, has_log):
    path, rows = facts.with_name("facts.db.unusable"), FACTS
    with closing(StoreFile(facts.parent, "facts", "c", 1)) as file:
        if has_log:
            file.read()
            write(file, {b"new": b"row"})
            rows = FACTS | {b"new": b"row"}
            shutil.copy(f"{facts}-wal", f"{path}-wal")
        data = bytearray(facts.read_bytes())
    data[offset] ^= 4
    path.write_bytes(data)
    with closing(salvage(path)) as found:
        assert (found.saved.rows, found.saved.gaps) == (rows, "")
    assert path.read_bytes() == data


def test_corrupt_pages_cost_only_their_rows(facts):
    data, hit = bytearray(facts.read_bytes()), b""
    for key in (b"key 0000", b"key 0300", b"key 0700"):
        start = data.rindex(key) // PAGE * PAGE
        hit += data[start : start + PAGE]
        data[start : start + PAGE] = b"\xff" * PAGE
    facts.write_bytes(data)
    saved = saved_in(facts)
    assert saved.gaps

    assert {key: row for key, row in FACTS.items() if key not in hit}.items() <= saved.rows.items() < FACTS.items()


def test_a_truncated_file_keeps_the_rows_before_its_end(facts):
    facts.write_bytes(facts.read_bytes()[:-PAGE])
    saved = saved_in(facts)
    assert saved.gaps
    assert 800 < len(saved.rows.items() & FACTS.items()) == len(saved.rows) < 1000


def test_without_its_head_a_file_has_rows_but_no_owner_and_no_stamp(facts):
    execute(facts, "UPDATE checked_rows SET value = x'00' WHERE key = x''")
    with closing(salvage(facts)) as found:
        assert (found.cluster, found.node, found.saved.stamp, found.saved.rows) == (None, None, None, FACTS)
        assert found.saved.gaps


def test_rows_without_a_checksum_count_only_while_the_sum_is_right(facts):
    execute(facts, "REPLACE INTO rows SELECT key, value FROM checked_rows WHERE key > ?", (b"key 0899",))
    assert saved_in(facts)[1::2] == (FACTS, "")
    change(facts, b"value 0950.", b"value 0951.")
    saved = saved_in(facts)
    assert (saved.rows, "0.7.0" in saved.gaps) == (dict(list(FACTS.items())[:900]), True)


def test_a_corrupt_file_of_the_last_release_is_kept_although_no_row_can_be_trusted(facts):
    execute(facts, "CREATE TABLE former AS SELECT key, value FROM rows")
    for statement in ("DROP VIEW rows", "DROP TABLE checked_rows", "ALTER TABLE former RENAME TO rows", "VACUUM"):
        execute(facts, statement)
    change(facts, b"value 0950.", b"value 0951.")
    before = facts.read_bytes()
    assert StoreFile(facts.parent, "facts", "c", 1).read().stamp is None
    saved = saved_in(kept := facts.with_name("facts.db.unusable"))
    assert (saved.rows, "0.7.0" in saved.gaps, kept.read_bytes()) == ({}, True, before)


@pytest.mark.parametrize("content", [b"", b"corrupt" * 1000])
def test_a_file_that_is_no_database_has_only_gaps(tmp_path, content):
    (path := tmp_path / "states.db.unusable").write_bytes(content)
    saved = saved_in(path)
    assert (saved.rows, bool(saved.gaps), path.read_bytes()) == ({}, True, content)


def test_a_file_that_is_missing_or_of_a_later_release_is_refused(tmp_path, monkeypatch):
    with pytest.raises(StateDirectoryError, match="No such file"):
        salvage(tmp_path / "facts.db")
    monkeypatch.setattr(store_file, "FORMAT", 2)
    StoreFile(tmp_path, "facts", "c", 1).create(Copy())
    with pytest.raises(StateDirectoryError, match="later release"):
        salvage(tmp_path / "facts.db")


@fails_with(
    reverted(whole_states._has_whole_log, "index > reached + 1", "False"),
    reverted(whole_states._has_whole_log, "reached == state.index", "True"),
    reverted(whole_states._is_complete, "!= each.size", "< 0"),
)
def test_a_state_that_lacks_any_row_is_left_out_and_named(states):
    path, made = states
    intact, state = path.read_bytes(), made.states["hit"]
    for key in (STATE + b"hit", *(BLOCK + key for owner in state.blocks for key in state.keys_of(owner))):
        path.write_bytes(intact)
        execute(path, "DELETE FROM rows WHERE key = ?", (key,))
        saved = saved_in(path)
        assert Catalog(saved.rows).states == {"spared": made.states["spared"]}
        assert ("'hit'" in saved.gaps, "spared" in saved.gaps) == (True, False)


def test_a_corrupt_block_is_named_and_the_others_are_read(states):
    path, made = states
    change(path, b"piece 1 of hit", b"piece 7 of hit")
    with closing(salvage(path)) as found:
        assert (found.saved.rows, "'hit'" in found.saved.gaps, "spared" in found.saved.gaps) == (
            made.rows,
            True,
            False,
        )
        lacking = [data for key, data in made.added.items() if found.saved.read_block(key) != data]
    assert lacking == [b"piece 1 of hit"]


def test_a_corrupt_index_costs_no_block(states):
    path, made = states
    with closing(sqlite3.connect(path)) as db:
        (page,) = db.execute("SELECT rootpage FROM sqlite_master WHERE type = 'index'").fetchone()
    with path.open("r+b") as file:
        file.seek((page - 1) * PAGE)
        file.write(b"\xff" * PAGE)
    assert saved_in(path)[1::2] == (made.rows, "")
