"""A node deletes a corrupt file when the others have replaced it, and never after a loss."""

from contextlib import ExitStack

import pytest

import dlm
import vsync
from tests.timers import timers
from tests.vsync.memory_nodes import WAIT
from tests.waiting import until
from vsync.runtime.loop import unusable_files
from vsync.transport.in_memory import MemoryHub
from vsync.types.node_list import Peer
from vsync.types.views import ClusterConfig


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
