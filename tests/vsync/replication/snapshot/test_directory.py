"""Which file of a shared directory a worker takes."""

import contextlib
import os

import pytest
from vsync.replication.snapshot.directory import SnapshotDirectory
from vsync.replication.snapshot.disk import Disk

from tests.vsync.replication.snapshot.sample import POSITION


@pytest.fixture
def take(tmp_path):
    def take(name="orders"):
        file, contents = SnapshotDirectory(Disk(), str(tmp_path), name).take()
        files.callback(file.close)
        return file, contents.state

    with contextlib.ExitStack() as files:
        yield take


def store(take, **positions):
    """Save a file for each keyword, which is also its state, in this order. Return their paths."""
    files = [take()[0] for _ in positions]
    for second, (file, (state, fields)) in enumerate(zip(files, positions.items(), strict=True)):
        file.save("shop/1f", POSITION._replace(**fields), state.encode())
        os.utime(file.path, (second, second))
        file.close()
    return [file.path for file in files]


def test_each_worker_locks_the_newest_free_file_whenever_it_was_saved(take):
    store(take, middle={"length": 2}, newest={"length": 3}, oldest={"length": 1})
    taken = [take() for _ in range(4)]
    assert [state for _, state in taken] == [b"newest", b"middle", b"oldest", b""]
    assert len({file.path for file, _ in taken}) == 4


def test_a_file_from_before_a_resume_does_not_hide_the_later_generation(take):
    store(take, before={"length": 9, "epoch": (9, 9, 9)}, after={"length": 1, "generation": "1.1:1"})
    assert take()[1] == b"after"


def test_a_good_file_precedes_an_equal_one_that_is_used(take):
    store(take, used={"seen": "1.9:9"}, good={"seen": "1.9:1"})
    file, _ = take()
    file.mark_used(is_rejected=False)
    file.close()
    assert take()[1] == b"good"


def test_a_corrupt_file_is_taken_last(take):
    newest, _ = store(take, newest={"length": 2}, older={"length": 1})
    with open(newest, "ab") as file:
        file.write(b"!")
    assert (take()[1], take()[0].path) == (b"older", newest)


def test_restarts_do_not_add_files(take, tmp_path):
    for _ in range(3):
        for file, _ in take(), take():
            file.mark_used(is_rejected=False)
            file.close()
    assert len(os.listdir(tmp_path)) == 4


def test_the_files_of_other_states_and_of_the_program_are_not_touched(take, tmp_path, monkeypatch):
    (own,) = store(take, own={})
    for name in "orders", "orders.new", "1.snapshot", own + ".bak", own.replace(".1.", ".old."):
        (tmp_path / name).write_bytes(b"")
    for name in "Orders", "orders.1", "../orders", "x" * 300:
        file, state = take(name)
        file.save("shop/1f", POSITION._replace(length=99), b"other")
        file.close()
        assert (state, os.path.dirname(file.path)) == (b"", str(tmp_path))
    before, opened, real_open = set(os.listdir(tmp_path)), set(), Disk.open
    monkeypatch.setattr(Disk, "open", lambda disk, path, flags: opened.add(path) or real_open(disk, path, flags))
    assert take()[1] == b"own"
    assert (opened, set(os.listdir(tmp_path))) == ({own, own + ".lock", own + ".new"}, before)
