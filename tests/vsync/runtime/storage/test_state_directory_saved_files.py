"""The files of services in a state directory."""

import errno
import os
import stat
import subprocess
import sys

from vsync.core.saved_state import UnusableFile
from vsync.ring.state_record import StateRecord
from vsync.runtime.storage.state_directory import SavedFiles, StateDirectory, delete_node


def test_only_the_owner_can_read_the_names_of_locks(tmp_path):
    SavedFiles(tmp_path, ["dlm"]).write("dlm", [b"a", b"b"])
    assert SavedFiles(tmp_path, ["dlm"]).read() == {"dlm": b"ab"}
    assert stat.S_IMODE((tmp_path / "dlm.saved").stat().st_mode) == 0o600


def test_a_write_that_fails_leaves_no_partial_file(tmp_path):
    def pieces():
        yield bytes(100_000)
        raise OSError(errno.ENOSPC, "No space left on device")

    SavedFiles(tmp_path, ["dlm"]).write("dlm", pieces())
    assert not list(tmp_path.iterdir())


def test_an_unreadable_file_is_reported_instead_of_raising(tmp_path):
    (tmp_path / "dlm.saved").mkdir()
    assert isinstance(SavedFiles(tmp_path, ["dlm"]).read()["dlm"], UnusableFile)


def test_the_first_record_of_the_next_process_removes_the_file(tmp_path):
    first = StateDirectory(tmp_path, "prod", 1, services=["dlm"])
    first.write(StateRecord(5).encode())
    first.save_state("dlm", [b"table"])
    first.close()
    second = StateDirectory(tmp_path, "prod", 1, services=["dlm"])
    assert second.saved.read() == {"dlm": b"table"}
    second.write(StateRecord(6).encode())
    assert not second.saved.read()
    second.close()


def test_a_node_that_is_deleted_leaves_no_file(tmp_path):
    SavedFiles(tmp_path, ["dlm"]).write("dlm", [b"table"])
    (tmp_path / "dlm.saved.new").touch()
    delete_node(tmp_path, with_data=True)
    assert not list(tmp_path.iterdir())


def test_a_file_that_exceeds_the_memory_of_the_host_is_not_read(tmp_path):
    (tmp_path / "dlm.saved").touch()
    os.truncate(tmp_path / "dlm.saved", os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"))  # sparse
    assert "larger than the limit" in str(SavedFiles(tmp_path, ["dlm"]).read()["dlm"])


def test_a_file_that_exceeds_the_memory_of_the_process_is_reported_instead_of_raising(tmp_path):
    (tmp_path / "dlm.saved").touch()
    os.truncate(tmp_path / "dlm.saved", 400 << 20)
    program = """if True:
        import pathlib, resource
        from vsync.runtime.storage.state_directory import SavedFiles
        resource.setrlimit(resource.RLIMIT_AS, (300 << 20, 300 << 20))
        print(SavedFiles(pathlib.Path(), ["dlm"]).read()["dlm"])"""
    done = subprocess.run([sys.executable, "-c", program], cwd=tmp_path, capture_output=True, text=True, check=True)
    assert "does not fit into memory" in done.stdout
