"""A node deletes a corrupt file when the others have replaced it, and never after a loss."""

import shutil
from contextlib import ExitStack, closing
from unittest.mock import Mock

import pytest

import dlm
import vsync
from tests.mutation import fails_with, reverted
from tests.timers import timers
from tests.vsync.memory_nodes import WAIT
from tests.waiting import until
from vsync.monitoring.health import findings
from vsync.runtime.loop import unusable_files
from vsync.runtime.storage.salvage import salvage
from vsync.runtime.storage.state_directory import delete_node
from vsync.runtime.storage.store_file import StoreFile
from vsync.store.copies import Copy, Stamp
from vsync.transport.in_memory import MemoryHub
from vsync.types.node_list import Peer
from vsync.types.views import ClusterConfig, RingId


@pytest.fixture
def start(tmp_path):
    hub = MemoryHub()
    with ExitStack() as stack:

        def start(number, count):
            peers = tuple(Peer(node, f"n{node}", (f"n{node}:1",), 1) for node in range(1, count + 1))
            config = ClusterConfig("test", number, peers, timers(keep=0))
            node = vsync.Node(config=config, transport=hub.transport(number), state_dir=tmp_path / str(number))
            return stack.enter_context(node)

        yield start


def store_something(node):
    with vsync.ReplicatedDict(node, "d") as shared, dlm.Client(node) as locks:
        shared.set("key", 1, timeout=WAIT)
        locks.counter("c").add(timeout=WAIT)


@pytest.mark.parametrize("store", ["facts", "states"])
def test_the_file_is_deleted_once_the_node_has_fetched_a_copy(start, tmp_path, store):
    nodes = [start(number, 3) for number in (1, 2, 3)]
    store_something(nodes[2])
    nodes[2].stop()
    (tmp_path / f"3/{store}.db").write_bytes(b"corrupt" * 1000)
    node = start(3, 3)
    until(lambda: not list(tmp_path.glob("3/*unusable*")), "the deletion")
    assert node.status()["stores"][store]["has_copy"]


@pytest.mark.parametrize("store", ["facts", "states"])
def test_the_file_stays_after_a_loss_that_has_been_accepted(start, tmp_path, store, monkeypatch):
    store_something(node := start(1, 1))
    node.stop()
    for name in (f"{store}.db", "dlm.saved"):
        (tmp_path / "1" / name).write_bytes(b"corrupt" * 1000)
    deleted = []
    monkeypatch.setattr(unusable_files, "_delete", deleted.append)
    with vsync.connect(node := start(1, 1)) as client:
        if store == "facts":
            until(lambda: client.channel.call("dlm", "accept_loss", {}, WAIT)["accepted"], "the acceptance")
        else:
            with vsync.ReplicatedDict(node, "d") as shared:
                shared.resume(timeout=WAIT)
        store_something(node)
    assert (deleted, (tmp_path / f"1/{store}.db.unusable").exists()) == ([], True)


@fails_with(reverted(unusable_files.UnusableFiles._last_ring, "if file.stamp_at_start else", "if False else"))
def test_a_corrupt_file_is_as_old_as_its_stamp_although_its_node_was_in_a_later_ring(tmp_path):
    StoreFile(tmp_path, "states", "c", 1).create(Copy(Stamp(RingId(5, 1), 1), {b"key": b"intact"}))
    (path := tmp_path / "states.db").write_bytes(path.read_bytes().replace(b"intact", b"broken"))
    (file := StoreFile(tmp_path, "states", "c", 1)).read()
    core = Mock(**{"engine.record.last_primary": RingId(9, 1), "has_replaced.return_value": False})
    unusable_files.UnusableFiles(core, {"states": file}).review()
    core.has_replaced.assert_called_once_with("states", 5)


def has_copies(node):
    return all(store["has_copy"] and not store["writing_us"] for store in node.status()["stores"].values())


def test_the_files_of_a_previous_node_are_deleted_once_its_successor_has_fetched_a_copy(start, tmp_path):
    nodes = [start(number, 3) for number in (1, 2, 3)]
    store_something(nodes[2])
    until(lambda: has_copies(nodes[2]), "the copies")
    nodes[2].stop()
    delete_node(tmp_path / "3", with_data=False)
    assert len(list(tmp_path.glob("3/*.former"))) == 2
    start(3, 3)
    until(lambda: not list(tmp_path.glob("3/*former*")), "the deletion")


@fails_with(reverted(unusable_files.UnusableFiles._is_replaced, "not is_foreign and ", ""))
def test_the_files_of_a_previous_node_stay_if_they_are_of_another_cluster_or_lineage(tmp_path):
    for lineage in ("a-5", "a-7", "a-9", "b-7"):
        (tmp_path / f"states.db.{lineage}.former").touch()
    core = Mock(**{"states.log.catalog.whole_since": 7, "engine.record.cluster_id": 10})
    files = unusable_files.UnusableFiles(core, {"states": StoreFile(tmp_path, "states", "c", 1)})
    files.review()
    assert [each.path.name.split(".")[2] for each in files._waiting] == ["a-5", "a-9", "b-7"]


@pytest.mark.long
def test_a_node_that_returns_after_a_recovery_keeps_both_files_and_reports_them(start, tmp_path):
    nodes = [start(number, 3) for number in (1, 2, 3)]
    store_something(nodes[0])
    until(lambda: has_copies(nodes[0]), "the copies")
    nodes[0].stop()
    store_something(nodes[1])
    for node in nodes[1:]:
        node.stop()
    before = {}
    for store in ("facts", "states"):
        with closing(salvage(tmp_path / f"2/{store}.db")) as found:
            before[store] = found.saved.rows
    with vsync.connect(survivor := start(1, 3)) as client, vsync.ReplicatedDict(survivor, "d") as shared:
        client.channel.call("node", "bootstrap", {"override": True}, WAIT)
        shared.resume(timeout=WAIT)
        node = start(2, 3)
        until(lambda: len(list(tmp_path.glob("2/*.diverged"))) == 2, "both files")
    for store, rows in before.items():
        with closing(salvage(tmp_path / f"2/{store}.db.diverged")) as found:
            assert (found.node, found.saved.rows, found.saved.gaps) == (2, rows, "")
    assert not list(tmp_path.glob("1/*.diverged*"))
    until(lambda: "copy_set_aside" in [each.code for each in findings(node.status())])


@pytest.mark.long
def test_replacing_one_of_two_disks_loses_neither_facts_nor_states(start, tmp_path):
    survivor, replaced = start(1, 2), start(2, 2)
    store_something(survivor)
    replaced.stop()
    shutil.rmtree(tmp_path / "2")
    with vsync.ReplicatedDict(node := start(2, 2), "d") as shared, dlm.Client(node) as locks:
        assert (shared.copy(timeout=WAIT), locks.counter("c").add(timeout=WAIT)) == ({"key": 1}, 2)
