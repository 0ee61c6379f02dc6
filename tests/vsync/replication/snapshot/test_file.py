"""The format of a snapshot, and the files that belong to its path."""

import contextlib
import errno
import os
import subprocess
import sys
import tracemalloc

import pytest
from vsync.replication.snapshot.disk import Disk
from vsync.replication.snapshot.file import BUFFER_BYTES, Condition, SnapshotFile

from tests.vsync.replication.snapshot.sample import POSITION, SAMPLE
from vsync import SnapshotError
from vsync.replication.entries import Entries


@pytest.fixture
def path(tmp_path):
    (tmp_path / "orders").write_bytes(SAMPLE)
    return tmp_path / "orders"


def owner(path, name="orders"):
    return contextlib.closing(SnapshotFile(Disk(), str(path), name))


def read(path, name="orders"):
    with owner(path, name) as file:
        return file.open()


def test_the_sample_is_read_and_written_again(path):
    with owner(path) as file:
        condition, cluster, position, state = file.open()
        path.unlink()
        file.save(cluster, position, state)
    entries = Entries()
    entries.load(state)
    assert (condition, cluster, position, entries.copy()) == (Condition.GOOD, "shop/1f", POSITION, {"next": 42})
    assert (path.read_bytes(), path.stat().st_mode & 0o777) == (SAMPLE, 0o600)


def test_every_truncation_and_every_changed_byte_is_noticed(path):
    assert read(path).condition is Condition.GOOD  # an empty file is truncated only if the path has had an owner
    flipped = [SAMPLE[:at] + bytes([SAMPLE[at] ^ 0x10]) + SAMPLE[at + 1 :] for at in range(len(SAMPLE))]
    for content in [*(SAMPLE[:size] for size in range(len(SAMPLE))), *flipped, SAMPLE + b"\0"]:
        path.write_bytes(content)
        assert read(path) == (Condition.CORRUPT, "", None, b"")


@pytest.mark.parametrize(("result", "malformed"), [(b"\xc2", b"\xc1"), (b"\x91\x01", b"\x91")], ids=["type", "cut"])
def test_a_malformed_result_of_a_write_makes_a_file_corrupt_despite_its_checksum(path, result, malformed):
    for packed, condition in (result, Condition.GOOD), (malformed, Condition.CORRUPT):
        writer = ((2, 7), b"writer", 1, ((1, (packed,)),))
        with owner(path) as file:
            file.open()
            file.save("shop/1f", POSITION._replace(writers=((writer,), (), 0)), b"")
        assert read(path).condition is condition


def test_a_file_of_another_state_or_a_newer_format_is_refused_and_kept(path):
    with pytest.raises(SnapshotError, match="belongs to the state 'orders'"):
        read(path, "users")
    assert path.read_bytes() == SAMPLE
    path.write_bytes(SAMPLE.replace(b"snapshot 1", b"snapshot 12"))
    with pytest.raises(SnapshotError, match="has format 12"):
        read(path)


def test_a_path_has_one_owner_under_any_name_and_keeps_its_id(path):
    (link := path.with_name("link")).symlink_to(path)
    with owner(path) as first:
        first.open()
        with pytest.raises(SnapshotError, match="in use by another replica"):
            read(link)
    path.unlink()
    with owner(link) as second:
        assert (second.open().condition, second.id) == (Condition.MISSING, first.id)


def test_a_path_that_is_no_file_is_refused(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    (tmp_path / "directory").mkdir()
    for name in "pipe", "directory", "missing/file":
        with pytest.raises(SnapshotError):
            read(tmp_path / name)


def test_a_mount_point_is_refused(path):
    (target := path.with_name("mounted")).touch()
    if subprocess.run(["mount", "--bind", path, target], capture_output=True, check=False).returncode:
        pytest.skip("no file can be mounted: that takes root")
    try:
        with pytest.raises(SnapshotError, match="mount point"):
            read(target)
    finally:
        subprocess.run(["umount", target], check=True)
    assert path.read_bytes() == SAMPLE


def test_a_path_whose_directory_is_not_writable_is_refused(path, monkeypatch):
    def open_unless_new(disk, file, flags):
        if flags & os.O_EXCL:
            raise OSError(errno.EACCES, "Permission denied")
        return real_open(disk, file, flags)

    real_open = Disk.open
    monkeypatch.setattr(Disk, "open", open_unless_new)
    with pytest.raises(SnapshotError, match=r"orders\.new' cannot be created"):
        read(path)


def test_the_file_of_another_user_in_a_sticky_directory_is_refused(path, monkeypatch):
    path.parent.chmod(0o1777)
    assert read(path).condition is Condition.GOOD
    monkeypatch.setattr(os, "geteuid", lambda: path.stat().st_uid + 1)
    with pytest.raises(SnapshotError, match="sticky"):
        read(path)


def test_a_file_that_exceeds_the_memory_is_refused_and_kept(path):
    program = """
import resource, sys, vsync
resource.setrlimit(resource.RLIMIT_AS, (2 << 30, 2 << 30))
vsync.ReplicatedDict(None, "orders", snapshot=sys.argv[1])
"""
    os.truncate(path, 10 << 30)
    errors = subprocess.run(
        [sys.executable, "-c", program, path], capture_output=True, text=True, check=False
    ).stderr
    size = path.stat().st_size
    path.unlink()
    assert f"SnapshotError: the snapshot '{path}' of 'orders' does not fit into memory" in errors
    assert size == 10 << 30


@pytest.mark.parametrize(
    ("content", "is_rejected", "position", "kept"),
    [(SAMPLE, False, POSITION, None), (SAMPLE, True, None, SAMPLE.replace(b"good", b"used")),
     (b"junk", False, None, b"junk"), (None, False, None, None)],
    ids=["good", "rejected", "corrupt", "missing"],
)  # fmt: skip
def test_marking_leaves_a_used_file_and_destroys_none(path, content, is_rejected, position, kept):
    path.unlink() if content is None else path.write_bytes(content)
    with owner(path) as file:
        file.open()
        file.mark_used(is_rejected)
    contents, rejected = read(path), path.with_name("orders.rejected")
    assert (contents.condition, contents.position) == (Condition.USED, position)
    assert (rejected.read_bytes() if rejected.exists() else None) == kept


@pytest.mark.parametrize("chunk_bytes", [1000, 20_000_000])
def test_saving_and_loading_copy_no_state(path, chunk_bytes):
    size, chunk = 20_000_000, bytes(chunk_bytes)
    tracemalloc.start()
    try:
        with owner(path) as file:
            file.open()
            file.save("shop/1f", POSITION, (chunk for _ in range(size // chunk_bytes)))
        peak_of_saving = tracemalloc.get_traced_memory()[1]
        assert len(read(path).state) == size
        peak_of_loading = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak_of_saving < 4 * BUFFER_BYTES
    assert peak_of_loading < size + 4 * BUFFER_BYTES
