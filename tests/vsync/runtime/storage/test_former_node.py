"""A node that takes the directory of another one deletes none of its data."""

from contextlib import closing

import msgpack
import pytest

from tests.mutation import fails_with, reverted
from tests.vsync.key_stores import STORED
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.seeds.disk import Disk
from vsync.cluster.setup.place import Place
from vsync.ring.state_record import StateRecord
from vsync.runtime.storage import former_node
from vsync.runtime.storage.salvage import salvage
from vsync.runtime.storage.set_aside import set_aside_files
from vsync.runtime.storage.state_directory import STORES
from vsync.services.states.catalog import GLOBAL, LIMITS
from vsync.store.copies import Copy, Stamp
from vsync.types.views import RingId

USED, RESTORED = Stamp(RingId(9, 1), 5), Stamp(RingId(0, 1), 0, is_binding=False)
EMPTY = {GLOBAL: msgpack.packb((7, ""))}
ROWS = EMPTY | {LIMITS: msgpack.packb(((9, 1), [("state_mb", 5)]))}
KEPT = {"facts.db.ab-7.former": ROWS, "states.db.ab-7.former": ROWS}


def fill(directory, stamp=USED, rows=ROWS):
    directory.write(StateRecord(9, last_primary=USED.view, cluster_id=0xAB).encode())
    for name in STORES:
        directory.open_store(name, Copy(stamp, rows, is_new=False))


def kept_in(path):
    found = {}
    for file in set_aside_files(path) if path.exists() else ():
        with closing(salvage(file.path)) as salvaged:
            found[file.path.name] = salvaged.saved.rows
    return found


@pytest.fixture
def place(tmp_path):
    (place := Place.of(str(tmp_path))).write_state(STORED._replace(cluster="first"), fill)
    return place


def rejoin(place):
    with (disk := Disk(place.state_dir)).locked():
        disk.write_node(STORED, is_founder=False)


@fails_with(reverted(Disk.write_node, "with_data=False", "with_data=True"))
def test_autopilot_keeps_the_databases_of_a_node_that_joins_again(place):
    for _ in range(2):
        rejoin(place)
    assert kept_in(place.state_dir) == KEPT


@fails_with(reverted(Place._move_aside, "keep_data(self.state_dir)", "pass"))
def test_commands_keep_the_databases_of_all_previous_nodes(place):
    for _ in range(2):
        place.write_state(STORED, fill)
    place.clear()
    assert kept_in(place.state_dir) == KEPT | {f"{name}2": rows for name, rows in KEPT.items()}


@fails_with(reverted(former_node._is_unused, " or _is_empty(path, head)", ""))
def test_a_cluster_that_has_only_used_locks_leaves_no_file(tmp_path):
    """``vsync check`` would report such files until an operator deletes them."""
    (place := Place.of(str(tmp_path))).write_state(STORED, lambda directory: fill(directory, rows=EMPTY))
    rejoin(place)
    assert not kept_in(place.state_dir)


def test_the_databases_that_the_last_release_has_moved_stay_too(place):
    old = place.state_dir.replace(place.state_dir.with_name("state.old"))
    for _ in range(2):
        place.write_state(STORED)
    assert kept_in(old) == KEPT


@fails_with(reverted(Place._move_aside, "if Folder(old).exists() and", "if False and"))
def test_a_restore_that_is_repeated_keeps_the_previous_node_and_not_its_own_files(place):
    def interrupted(directory):
        fill(directory, RESTORED)
        raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        place.write_state(STORED, interrupted)
    place.write_state(STORED)
    assert kept_in(place.state_dir) == KEPT
    assert getattr(Folder(place.state_dir.with_name("state.old")).read(), "cluster", None) == "first"


def test_without_a_lineage_the_files_are_kept_for_an_operator(place):
    (place.state_dir / "states.db").write_bytes(b"corrupt" * 1000)
    rejoin(place)
    assert kept_in(place.state_dir) == {"facts.db.unusable": ROWS, "states.db.unusable": {}}


def test_a_file_whose_rewriting_was_interrupted_is_kept(place):
    (place.state_dir / "facts.db").replace(place.state_dir / "facts.db.new")
    rejoin(place)
    assert kept_in(place.state_dir) == KEPT


@fails_with(reverted(former_node._is_unused, "if head.number <", "if 1 << 70 <"))
def test_a_file_that_has_lost_its_log_does_not_count_as_unused(tmp_path):
    (place := Place.of(str(tmp_path))).write_state(STORED, lambda directory: fill(directory, None))
    (place.state_dir / "facts.written").write_bytes((100).to_bytes(8))
    rejoin(place)
    assert list(kept_in(place.state_dir)) == ["facts.db.ab-7.former"]
