"""The steps of a new cluster key, and another command that takes over after any of them."""

from __future__ import annotations

from dataclasses import replace
from itertools import pairwise
from types import SimpleNamespace

import pytest

from tests.vsync.key_stores import FULL, KEY, managed_list, standing
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.management import own_node
from vsync.cluster.management.commands import Rotation
from vsync.cluster.management.own_node import Standing
from vsync.errors import RequestFailed
from vsync.transport.cluster_key import Keys, obstacle

ALL, WITHOUT_3 = standing(managed_list(1, 1, 1)), standing(managed_list(1, 1, 1), 3)
BEFORE = replace(FULL, keys=Keys(KEY))


def steps(rotation: Rotation, store: KeyStore, view: Standing = ALL) -> list[KeyStore]:
    """Return ``store`` and all that follow. Each draft is asked for twice, as after an attempt that was lost."""
    stores = [store]
    while (draft := rotation.next_draft(view, stores[-1])) is not None:
        assert rotation.next_draft(view, stores[-1]) == draft
        assert draft.beside is None
        assert len(stores) < 6
        stores.append(draft.store)
    return stores


def test_three_steps_end_with_the_new_key_alone() -> None:
    rotation = Rotation(force=False)
    stores = steps(rotation, BEFORE)
    new = stores[-1].keys.key
    assert new not in (None, KEY)
    assert [each.keys for each in stores[1:]] == [Keys(KEY, new), Keys(new, previous_key=KEY), Keys(new)]
    assert not rotation.resumed


def test_the_ring_may_recover_once_between_two_steps() -> None:
    """A repeated attempt must not wait again, or it would use up the command's patience."""
    pauses = []
    rotation, store, counts = Rotation(False, lambda: pauses.append(True)), BEFORE, []
    while (draft := rotation.next_draft(ALL, store)) is not None:
        assert rotation.next_draft(ALL, store) == draft
        store = draft.store
        counts.append(len(pauses))
    assert (counts, len(pauses)) == ([0, 1, 2], 2)


@pytest.mark.parametrize(("calls_end_s", "waited_s"), [(0, 0), (1, 1), (60, own_node.RECOVERY_S)])
def test_the_pause_lasts_as_long_as_the_roll_call_but_is_limited(monkeypatch, calls_end_s, waited_s) -> None:
    clock, roll = SimpleNamespace(now=0), SimpleNamespace()

    def sleep(seconds):
        clock.now += seconds
        roll.attendances = {2: "is called"} if clock.now < calls_end_s else {}

    sleep(0)
    monkeypatch.setattr(own_node, "time", SimpleNamespace(monotonic=lambda: clock.now, sleep=sleep))
    node = SimpleNamespace(_core=SimpleNamespace(engine=SimpleNamespace(roll=roll)), _on_ring=lambda call: call())
    own_node.OwnNode.let_ring_recover(node)
    assert waited_s <= clock.now <= waited_s + 2 * own_node.RECOVERY_POLL_S


def test_a_node_that_is_one_step_behind_is_not_lost() -> None:
    for before, after in pairwise(each.keys.fingerprints for each in steps(Rotation(force=False), BEFORE)):
        assert not obstacle(before, after, before)


def test_invitations_end_with_the_first_step_and_all_else_stays() -> None:
    for store in steps(Rotation(force=False), BEFORE)[1:]:
        assert store == replace(BEFORE, keys=store.keys, invitations=())


@pytest.mark.parametrize("done", [1, 2])
def test_another_command_finishes_the_change_and_then_makes_its_own_key(done: int) -> None:
    stores, second = steps(Rotation(force=False), BEFORE), Rotation(force=False)
    further = steps(second, stores[done])
    assert further[:-3] == stores[done:]
    assert not set(further[-1].keys.accepted) & set(stores[done].keys.accepted)
    assert second.resumed


def test_a_command_after_the_last_step_makes_another_key() -> None:
    first = steps(Rotation(force=False), BEFORE)[-1]
    assert steps(Rotation(force=False), first)[-1].keys.key not in (KEY, first.keys.key)


@pytest.mark.parametrize("done", [1, 2])
def test_a_command_ends_if_another_has_finished_for_it(done: int) -> None:
    first, store = Rotation(force=False), BEFORE
    for _ in range(done):
        store = first.next_draft(ALL, store).store
    first.next_draft(ALL, store)  # it sees its step in force, and loses the next one
    assert first.next_draft(WITHOUT_3, steps(Rotation(force=False), store)[-1]) is None


def test_a_key_that_another_command_has_retired_is_not_proposed_again() -> None:
    first = Rotation(force=False)
    begun = first.next_draft(ALL, BEFORE).store
    finished = steps(Rotation(force=False), begun)[-1]
    assert steps(first, finished)[-1].keys.key not in begun.keys.accepted


@pytest.mark.parametrize("done", [0, 1, 2])
@pytest.mark.parametrize("same_command", [False, True])
@pytest.mark.parametrize(
    "nodes", [managed_list(1, 1), replace(ALL.node_list, added=(1, 1, 6))], ids=["removed", "replaced"]
)
def test_a_node_that_leaves_has_the_final_key_not_even_in_a_draft(done, same_command, nodes) -> None:
    first, store = Rotation(force=False), BEFORE
    for _ in range(done):
        store = first.next_draft(ALL, store).store
    known = {*store.keys.accepted, *first.next_draft(ALL, store).store.keys.accepted}
    final = steps(first if same_command else Rotation(force=False), store, standing(nodes))[-1]
    assert not known & set(final.keys.accepted)


@pytest.mark.parametrize("done", [0, 1, 2])
def test_no_step_shuts_a_node_out_without_force(done: int) -> None:
    store = steps(Rotation(force=False), BEFORE)[done]
    with pytest.raises(RequestFailed, match=r"while nodes are absent \(n3\).*--force") as refused:
        Rotation(force=False).next_draft(WITHOUT_3, store)
    assert refused.value.code == "absent"
    assert KEY not in steps(Rotation(force=True), store, WITHOUT_3)[-1].keys.accepted
