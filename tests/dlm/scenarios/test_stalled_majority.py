"""What a program sees when the daemons of a majority stall, and its own daemon does not."""

import pytest

from tests.dlm.keeping import LEASE_S, TIMING, KeepStage
from tests.lab.mutant import FIRST
from tests.mutation import fails_with, reverted
from vsync.ring.roll_call import time_budget

TOKEN_S = TIMING.token / 1e6


def stall_repeatedly(nodes, stalled, lengths):
    """The lengths are in token timeouts. After each stall, the lock of another node must be valid."""
    stage = KeepStage(nodes)
    node = min(stage.cluster.nodes.keys() - stalled)
    _, held = stage.holder(remote=False, keep=None, node=node)
    fence, waiter = held.fence, stage.waiter(stalled[0])
    for tokens in lengths:
        for gap in (0, TOKEN_S / 10):
            for each in stalled:
                stage.cluster[each].pause()
            stage.cluster.advance(tokens * TOKEN_S)
            assert not held.kept
            assert tokens * TOKEN_S < LEASE_S or (held.valid, held.lost.reason) == (False, "lease")
            for each in stalled:
                stage.cluster[each].resume()
                stage.cluster.advance(gap)
            stage.cluster.advance(2 * LEASE_S)
            assert (held.valid, held.fence) == (True, fence), (tokens, gap)
    assert not waiter.ended()


@fails_with(reverted(time_budget.note_pause, FIRST, "return"))
def test_a_stall_of_the_majority_costs_the_other_node_no_lock():
    stall_repeatedly(3, (3, 2), (1.5, 2.3, 5))


@pytest.mark.long
@pytest.mark.parametrize(("nodes", "stalled"), [(3, (3, 2)), (5, (1, 2, 3)), (5, (5, 4, 2, 3))])
def test_a_lock_on_a_node_that_did_not_stall_is_suspended_and_valid_again(nodes, stalled):
    stall_repeatedly(nodes, stalled, (0.9, 1.1, 1.5, 1.9, 2.3, 2.6, 5))


def test_the_lock_is_lost_once_a_primary_view_has_formed_without_its_node():
    stage = KeepStage()
    _, held = stage.holder(remote=False, keep=None)
    waiter = stage.waiter()
    stage.cluster.partition({2, 3})
    for node in (2, 3):
        stage.cluster[node].pause()
    stage.cluster.advance(2 * LEASE_S)
    for node in (2, 3):
        stage.cluster[node].resume()
    stage.takes_over(waiter, held)
    stage.cluster.heal()
    stage.until(lambda: not held.valid and held.lost.reason == "evicted")
