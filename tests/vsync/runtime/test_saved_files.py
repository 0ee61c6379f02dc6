"""The files of services in a state directory."""

import errno
import stat

from vsync.core.saved_state import UnusableFile
from vsync.ring.state_record import StateRecord
from vsync.runtime.saved_files import SavedFiles
from vsync.runtime.state_directory import StateDirectory, delete_node


def test_only_the_owner_can_read_the_names_of_locks(tmp_path):
    SavedFiles(tmp_path).write("dlm", [b"a", b"b"])
    assert SavedFiles(tmp_path).read() == {"dlm": b"ab"}
    assert stat.S_IMODE((tmp_path / "dlm.saved").stat().st_mode) == 0o600


def test_a_write_that_fails_leaves_no_partial_file(tmp_path):
    def pieces():
        yield bytes(100_000)
        raise OSError(errno.ENOSPC, "No space left on device")

    SavedFiles(tmp_path).write("dlm", pieces())
    assert not list(tmp_path.iterdir())


def test_an_unreadable_file_is_reported_instead_of_raising(tmp_path):
    (tmp_path / "dlm.saved").mkdir()
    assert isinstance(SavedFiles(tmp_path).read()["dlm"], UnusableFile)


def test_the_first_record_of_the_next_process_removes_the_file(tmp_path):
    first = StateDirectory(tmp_path, "prod", 1)
    first.write(StateRecord(5).encode())
    first.save_state("dlm", [b"table"])
    first.close()
    second = StateDirectory(tmp_path, "prod", 1)
    assert second.saved.read() == {"dlm": b"table"}
    second.write(StateRecord(6).encode())
    assert not second.saved.read()
    second.close()


def test_a_node_that_is_deleted_leaves_no_file(tmp_path):
    SavedFiles(tmp_path).write("dlm", [b"table"])
    (tmp_path / "dlm.saved.new").touch()
    delete_node(tmp_path)
    assert not list(tmp_path.iterdir())
