"""The library repeats a request that its node refuses with ``former_recipe``, but only until the deadline."""

import pytest

import dlm
from dlm.node.locks.replies import Replies
from tests.dlm.keeping import LEASE_S, KeepStage
from vsync.errors import RequestFailed


@pytest.fixture
def stage():
    return KeepStage()


@pytest.fixture
def refusals(channel):
    """A node that refuses every request for a permit. The list gets their arguments."""
    asked = []
    channel.script["lock"] = lambda args: asked.append(args) or RequestFailed("former_recipe", "")
    return asked


def test_a_permit_comes_from_a_node_of_the_last_release_which_repeats_nothing(stage, monkeypatch):
    void = []

    def refuse(replies, handle, request, effect):
        void.append(handle)
        replies._send_or_defer(handle, effect)

    monkeypatch.setattr(Replies, "_void_permit", refuse)
    owner, program = stage.program(2), stage.program(1)
    stage.call(owner, lambda: owner.client.acquire("s/permits", "NL"))
    assert stage.call(program, program.client.semaphore("s", 1).try_acquire).number == 0
    assert void


@pytest.mark.parametrize("timeout", [0, 0.02])
def test_the_wait_for_a_permit_ends_although_the_refusals_continue(locks, refusals, monkeypatch, timeout):
    monkeypatch.setattr("dlm.recipes.repeats.GRACE_S", 0.02)
    with pytest.raises(dlm.LockTimeout):
        locks.semaphore("s", 1).acquire(timeout)
    assert refusals


def test_parties_meet_when_the_name_of_their_barrier_has_no_other_lock(stage):
    owner, programs = stage.program(3), [stage.program(1), stage.program(2)]
    held = stage.call(owner, lambda: owner.client.acquire("b/barrier"))
    late = stage.call(programs[0], lambda: programs[0].client.barrier("b", 2).wait(LEASE_S))
    assert isinstance(late, dlm.LockTimeout)
    calls = [stage.begin(each, each.client.barrier("b", 2).wait) for each in programs]
    stage.cluster.advance(LEASE_S)
    assert not any(call.ended() for call in calls)
    stage.call(owner, held.release)
    assert sorted(map(stage.result, calls)) == [0, 1]
