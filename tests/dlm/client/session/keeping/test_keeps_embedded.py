"""The locks of an embedded node have a ticket, but never a keep time."""

import pytest

from tests.dlm.client.session.keeping.faults import TICKET_S, is_free, partition, stall, takes_and_releases
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage


def holding(keep=None):
    stage = KeepStage(stable=True)
    program = stage.program(1)
    program.client._connection.is_embedded = True
    held = stage.call(program, lambda: program.client.acquire("r", keep=keep))
    stage.cluster.advance(TICKET_S)
    assert not held.kept
    return stage, program, held


@pytest.mark.parametrize(("fault", "keep"), [(stall, None), (partition, True)])
def test_a_lock_that_nobody_requests_returns_with_its_token(fault, keep):
    stage, program, held = holding(keep)
    fence, end = held.fence, fault(stage)
    assert held.suspended
    end()
    assert stage.call(program, held.wait_valid) is True
    assert (held.fence, held.kept, is_free(stage)) == (fence, False, False)


def test_a_lock_that_a_rival_has_had_is_lost():
    stage, program, held = holding()
    end = stall(stage)
    takes_and_releases(stage)
    end()
    assert stage.call(program, held.wait_valid).reason == "evicted"


@pytest.mark.parametrize("keep", [None, True])
def test_the_stop_of_the_node_ends_the_lock_and_nobody_waits_for_it(keep):
    stage, _, held = holding(keep)
    waiter, began = stage.waiter(), stage.cluster.now
    stage.stop(1)
    assert stage.result(waiter).valid
    assert waiter.ended_at - began < LEASE_S
    assert (held.valid, held.suspended) == (False, False)


def test_a_node_that_fails_leaves_no_lock_suspended():
    stage, _, held = holding()
    stage.crash(1)
    stage.cluster.advance(LEASE_S / 10)
    assert (held.suspended, held.lost.reason) == (False, "daemon_gone")


def test_a_pending_release_ends_with_the_embedded_node():
    stage, program, held = holding()
    held.value = b"x"
    stage.cluster.partition({1}, {2, 3})
    stage.begin(program, held.release)
    stage.cluster.advance(3 * LEASE_S)
    stage.stop(1)
    stage.cluster.advance(20)
    assert not program.client._connection.keeper.releasing


@pytest.mark.parametrize("keep", [None, True])
def test_an_embedded_lock_gets_a_new_ticket_when_the_keep_time_returns(keep):
    stage, _, _ = holding(keep)
    stage.set_keep(0)
    stage.cluster.advance(1)
    stage.set_keep(KEEP_S)
    stage.cluster.advance(20)
    assert stage.kept()


def test_a_lock_with_keep_false_does_not_return():
    stage, program, held = holding(keep=False)
    stall(stage)()
    assert stage.call(program, held.wait_valid).reason == "evicted"
