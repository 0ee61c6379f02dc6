"""The copies that a node keeps of a file of another lineage."""

import queue

from tests.mutation import fails_with, reverted
from vsync.runtime.storage.store_file import StoreFile
from vsync.store.copies import Copy, Stamp
from vsync.store.store import WriteRows
from vsync.types.views import RingId


@fails_with(
    reverted(StoreFile._is_copy, "return is_same", "return False and is_same"),
    reverted(StoreFile._is_copy, "return is_same and", "return"),
    reverted(StoreFile._is_copy, " and not saved.gaps", ""),
)
def test_a_restart_makes_another_copy_only_if_no_intact_one_has_the_same_data(tmp_path):
    def copies_after_start(position):
        file, results = StoreFile(tmp_path, "facts", "c", 1), queue.SimpleQueue()
        stamp = Stamp(RingId(4, 1), position)
        file.create(Copy(stamp, {b"key": b"some value"}))
        file.put(WriteRows("facts", stamp, {}, False, keeps_previous=True), results.put)
        assert results.get(timeout=30) == ""
        file.close()
        return len(list(tmp_path.glob("facts.db.diverged*")))

    assert [copies_after_start(position) for position in (1, 1, 2, 2)] == [1, 1, 2, 2]
    first = tmp_path / "facts.db.diverged"
    first.write_bytes(first.read_bytes().replace(b"some value", b"lost value"))
    assert copies_after_start(1) == 3
