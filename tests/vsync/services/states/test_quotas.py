"""A full store can be emptied, and writes that only claim to remove something cannot fill it."""

import pytest

import vsync
from tests.mutation import fails_with, reverted
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.vsync.replicas.programs import Log, listed, wait_for_checkpoint
from tests.waiting import until
from vsync import MISSING, ReplicatedDict
from vsync.runtime.storage import store_file
from vsync.services.states import catalog, quotas
from vsync.store.blocks import LAST_BYTES, PLENTY, RESERVE_BYTES, Blocks, key_of

LIMIT = 10_000
VALUE = bytes(2000)


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    """A state may have ``LIMIT`` bytes, and each write is a block."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(quotas, "MB", 100)
        patch.setattr(quotas, "LEAST_LOG", 1000)
        patch.setattr(catalog, "TAIL_BYTES", 1)
        patch.setattr(store_file, "IDLE_S", 0.02)
        with Nodes(tmp_path_factory.mktemp("nodes"), 1) as nodes:
            yield nodes[1]


@pytest.fixture
def name(node, request):
    yield request.node.name
    vsync.delete_state(node, request.node.name, timeout=WAIT)


@pytest.fixture
def leave_free(node, monkeypatch):
    def leave_free(free):
        room = min(free - RESERVE_BYTES, PLENTY)
        monkeypatch.setattr(store_file.StoreFile, "_measure", lambda file, db: file.on_room(room, ()))
        until(
            lambda: node.status()["services"]["states"]["shortage"] == quotas.shortage(room, False),
            "the measurement",
        )

    yield leave_free
    leave_free(1 << 40)


def refusal(write, *args, **options):
    with pytest.raises(vsync.RequestFailed) as raised:
        write(*args, **options, timeout=WAIT)
    return raised.value.code


def remove_in_every_way(shared, code, monkeypatch):
    assert refusal(shared.set, "more", 1) == code
    assert refusal(shared.update, {0: MISSING, "more": None}) == code
    assert refusal(shared.compare_and_set, "more", MISSING, None) == code
    assert shared.delete(0, timeout=WAIT)
    shared.update({1: MISSING, 2: MISSING}, timeout=WAIT)
    assert shared.compare_and_set(3, VALUE, MISSING, timeout=WAIT)
    monkeypatch.setattr(shared, "_most_bytes", 1000)  # the write then has a digest of the expected value
    assert shared.compare_and_set(4, VALUE, MISSING, timeout=WAIT)
    futures = [shared.submit("more", 1), shared.submit(5, MISSING), shared.submit("more", 1)]
    assert [getattr(future.exception(WAIT), "code", "") for future in futures] == [code, "", code]
    assert min(shared) == 6
    shared.clear(timeout=WAIT)
    assert not len(shared)


def test_every_way_to_remove_keys_works_at_the_size_limit(node, name, monkeypatch):
    with ReplicatedDict(node, name) as shared:
        shared.update(dict.fromkeys(range(12), VALUE), timeout=WAIT)
        wait_for_checkpoint(shared)
        remove_in_every_way(shared, "quota", monkeypatch)
        shared.set("more", 1, timeout=WAIT)


def test_every_way_to_remove_keys_works_within_the_reserve(node, name, leave_free, monkeypatch):
    with ReplicatedDict(node, name) as shared:
        shared.update(dict.fromkeys(range(7), VALUE), timeout=WAIT)
        leave_free(RESERVE_BYTES // 2)
        remove_in_every_way(shared, "no_space", monkeypatch)


def test_a_replica_above_its_limit_can_shrink(node, name):
    queue = bytearray()

    def apply(data):
        queue.clear() if data == b"clear" else queue.extend(data)

    with vsync.Replica(node, name, apply=apply, save=lambda: bytes(queue), load=len) as replica:
        replica.write(bytes(LIMIT + 1), WAIT)
        assert refusal(replica.write, b"clear") == "quota"
        replica.submit(b"clear", shrinks=True).result(WAIT)
        replica.write(b"more", WAIT)
    assert queue == b"more"


def test_a_state_far_above_a_lowered_limit_can_be_saved_while_it_shrinks(node, name, monkeypatch):
    with ReplicatedDict(node, name) as shared:
        shared.update(dict.fromkeys(range(4), VALUE), timeout=WAIT)
        wait_for_checkpoint(shared)
        monkeypatch.setattr(quotas.Quotas, "limit_of", lambda *_: 100)
        for key in range(4):
            assert shared.compare_and_set(key, VALUE, MISSING, timeout=WAIT)


def grow_by_false_removals(node, name):
    with Log().open(node, name) as replica:
        try:
            for _ in range(8):
                replica.write(bytes(LIMIT), WAIT, shrinks=True)
        except vsync.RequestFailed as error:
            return error.code
    return ""


@fails_with(reverted(quotas.Quotas.check_write, "if self.is_save_due(", "if not shrinks and self.is_save_due("))
def test_false_removals_are_refused_at_four_times_the_limit(node, name):
    assert grow_by_false_removals(node, name) == "quota"
    row = listed(node, name)
    assert row["size"] + row["log_size"] < 7 * LIMIT


def test_false_removals_are_refused_at_four_times_the_limit_of_the_user(node, name, monkeypatch):
    monkeypatch.setattr(quotas.Quotas, "limit_of", lambda *_: 2 * LIMIT)
    monkeypatch.setattr(catalog.Catalog, "usage", lambda self, uid: (1, 40 * LIMIT if self.existing(name) else 0))
    assert grow_by_false_removals(node, name) == "quota"


def test_removals_stop_before_the_disk_is_full(node, name, leave_free):
    with Log().open(node, name) as replica:
        replica.sync(WAIT)
        leave_free(LAST_BYTES)
        assert refusal(replica.write, b"false", shrinks=True) == "no_space"
        replica.sync(WAIT)


@pytest.mark.parametrize(
    ("free", "only_removals", "is_behind", "is_written"),
    [(8, True, False, True), (7, True, False, False), (8, False, False, False), (8, True, True, False)],
)
def test_only_removals_use_the_reserve(free, only_removals, is_behind, is_written):
    blocks = Blocks((), lambda key: None, lambda key: False)
    if is_behind:
        blocks.need(key_of((1, 1, 1), b"older"))
    blocks.add(key_of((1, 1, 2), b"data"), b"data")
    blocks.room = LAST_BYTES + free - RESERVE_BYTES
    assert bool(blocks.take_changes(lambda key: True, only_removals)) == is_written
