"""How a recovery reads an export."""

import tracemalloc

import pytest

from vsync.errors import SnapshotError
from vsync.recovery import sources
from vsync.replicas.importing import exported


def write(path, state):
    path.write_bytes(b"".join(exported("s", "", (1, 1, 1), 0, [state], [[b"a"], [b"b"]])))
    return sources._export(str(path), "file").states["s"].contents


def test_the_checkpoint_of_an_export_is_never_in_memory_as_a_whole(tmp_path):
    write(path := tmp_path / "file", bytes(size := 8 << 20))
    tracemalloc.start()
    try:
        state, queued = sources._export(str(path), "file").states["s"].contents()
        assert tracemalloc.get_traced_memory()[1] < size / 4
        assert (sum(map(len, state)), list(queued)) == (size, [b"a", b"b"])
        assert tracemalloc.get_traced_memory()[1] < size / 4
    finally:
        tracemalloc.stop()


def test_an_export_that_is_replaced_after_the_choice_is_refused(tmp_path):
    contents = write(tmp_path / "file", b"chosen")
    write(tmp_path / "file", b"another one")
    for part in contents():
        with pytest.raises(SnapshotError):
            list(part)
