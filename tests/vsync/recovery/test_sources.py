"""How a recovery reads files."""

import tracemalloc

import msgpack
import pytest

from dlm.table.facts import LINEAGE
from tests.mutation import fails_with, reverted
from vsync.errors import SnapshotError
from vsync.recovery import sources
from vsync.recovery.ranking import best_of_fact
from vsync.replicas.importing import exported
from vsync.services.states.catalog import GLOBAL
from vsync.store.copies import Stamp
from vsync.store.saved import SavedStore
from vsync.types.views import RingId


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


@fails_with(reverted(sources._add_stores, "stored_facts().lineage(saved.rows)", "0"))
def test_a_backup_from_after_a_loss_of_only_the_facts_does_not_outrank_an_earlier_one():
    def backup(ring, facts):
        source, stamp = sources.Source(str(ring), sources.BACKUP), Stamp(RingId(ring, 1), 1)
        rows = {"states": {GLOBAL: msgpack.packb((1, ""))}, "facts": facts}
        sources._add_stores(source, {name: SavedStore(stamp, each, {}.get) for name, each in rows.items()}, True)
        return source

    earlier = backup(4, {b"\0job": msgpack.packb((0, b"done"))})
    later = backup(8, {LINEAGE: msgpack.packb((0, msgpack.packb((6, 0, 0))))})
    assert (best_of_fact(b"\0job", [earlier, later], True), later.notes) == ([earlier], [])
