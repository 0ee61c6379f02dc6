"""Checkpoints after large removals."""

import pytest

import vsync
from tests.mutation import fails_with, reverted
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.vsync.replicas.programs import listed, member_of, wait_for_checkpoint
from vsync import MISSING, ReplicatedDict
from vsync.replicas import admin, compaction
from vsync.services.states import catalog, quotas, service
from vsync.store.blocks import size_of

SECRET = b"secret" * 200


@pytest.fixture(scope="module")
def node(tmp_path_factory):
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(quotas, "LEAST_LOG", 5000)
        patch.setattr(quotas, "LEAST_REMOVAL", 5000)
        patch.setattr(catalog, "TAIL_BYTES", 1)
        with Nodes(tmp_path_factory.mktemp("nodes"), 1) as nodes:
            yield nodes[1]


@pytest.fixture
def name(node, request):
    yield request.node.name
    vsync.delete_state(node, request.node.name, timeout=WAIT)


@pytest.fixture
def stored(monkeypatch):
    """Return the bytes of the blocks that the node keeps."""
    apply, catalogs = catalog.Catalog.apply, []
    monkeypatch.setattr(catalog.Catalog, "apply", lambda self, *args: catalogs.append(self) or apply(self, *args))
    return lambda: sum(map(size_of, catalogs[-1].block_keys()))


def exported(node, name):
    with vsync.connect(node) as client:
        return b"".join(admin.export_state(client, name, WAIT).chunks)


def fill(shared):
    shared.update({"kept": 1, **dict.fromkeys(range(10), SECRET)}, timeout=WAIT)
    wait_for_checkpoint(shared)


@pytest.mark.parametrize("closes", [False, True], ids=["after the pause", "at the close"])
def test_a_large_removal_leaves_neither_blocks_nor_values_in_an_export(node, name, stored, closes, monkeypatch):
    monkeypatch.setattr(compaction, "LEAST_PAUSE_S", 1000 if closes else 0.05)
    with ReplicatedDict(node, name) as shared:
        fill(shared)
        del shared[0]
        wait_for_checkpoint(shared)
        assert listed(node, name)["size"] > 10 * len(SECRET)  # a small removal is not worth a checkpoint
        shared.update(dict.fromkeys(range(10), MISSING), timeout=WAIT)
        shared.close() if closes else wait_for_checkpoint(shared)
        assert stored() < 100
    assert SECRET not in exported(node, name)
    with ReplicatedDict(node, name) as shared:
        assert shared.copy(timeout=WAIT) == {"kept": 1}


def test_the_checkpoints_are_repeated_if_another_member_was_saving(node, name, stored, monkeypatch):
    monkeypatch.setattr(compaction, "LEAST_PAUSE_S", 0.01)
    with ReplicatedDict(node, name) as shared:
        fill(shared)
        group, refusals = member_of(shared).link.group, [vsync.RequestFailed("busy", "")]
        ask = group._ask_states

        def refuse_one_claim(verb, args, on_reply):
            if verb == "claim" and refusals:
                ask("sync", {}, lambda *_: on_reply({}, refusals.pop()))
            else:
                ask(verb, args, on_reply)

        monkeypatch.setattr(group, "_ask_states", refuse_one_claim)
        shared.clear(timeout=WAIT)
        wait_for_checkpoint(shared)
    assert (refusals, stored()) == ([], 0)


@pytest.mark.parametrize(
    "keys", [range(1 << 62, (1 << 62) + 1000), [f"{'鍵' * 20}{n}" for n in range(100)]], ids=["numbers", "text"]
)
def test_a_small_removal_causes_no_checkpoint_if_the_keys_are_most_of_the_state(node, name, keys):
    with ReplicatedDict(node, name) as shared:
        shared.update(dict.fromkeys(keys, True), timeout=WAIT)
        wait_for_checkpoint(shared)
        del shared[keys[0]]
    assert listed(node, name)["log_size"] > 0


@fails_with(reverted(quotas.Quotas.save_hint, "max(state.size, state.unsaved)", "stored"))
def test_a_queue_of_constant_size_causes_only_the_regular_checkpoint(node, name, monkeypatch):
    claim, uploads = service.StateService._request_claim, set()

    def note_claim(self, request, args):
        uploads.add(args["upload"])
        claim(self, request, args)

    with ReplicatedDict(node, name) as shared:
        fill(shared)
        with monkeypatch.context() as patch:
            patch.setattr(quotas.Quotas, "is_save_due", lambda *_: False)  # the removal comes before the checkpoint
            shared.update(dict.fromkeys(range(10), MISSING) | dict.fromkeys(range(10, 21), SECRET), timeout=WAIT)
            wait_for_checkpoint(shared)
        monkeypatch.setattr(service.StateService, "_request_claim", note_claim)
        del shared[10]
    assert len(uploads) == 1


def empty_a_queue(node, name):
    queue = bytearray(10 * SECRET)
    with vsync.Replica(node, name, apply=lambda _: queue.clear(), save=lambda: bytes(queue), load=len) as replica:
        replica.write(b"clear", WAIT, shrinks=True)


@fails_with(reverted(compaction.Compaction.act, "applier.is_dictionary or self._is_short", "True"))
def test_a_replica_saves_after_a_removal_and_keeps_its_previous_checkpoint(node, name, stored):
    empty_a_queue(node, name)
    assert SECRET not in exported(node, name)
    assert stored() > 10 * len(SECRET)


def test_a_replica_gives_up_its_previous_checkpoint_if_the_disks_are_short(node, name, stored, monkeypatch):
    monkeypatch.setattr("vsync.store.store.Store.trouble", lambda self: "short of room")
    monkeypatch.setattr(quotas.Quotas, "check_disks", lambda *_: None)
    empty_a_queue(node, name)
    assert stored() == 0
