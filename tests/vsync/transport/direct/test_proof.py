"""When the direct path is open."""

import random

from vsync.transport.direct.proof import (
    BUSY_PROBE_US,
    MAX_SUSPENSION_US,
    PROOF_US,
    SLOW_PROBE_US,
    SUSPENSION_US,
    UNUSED_PROBE_US,
    PathProof,
)

PATIENCE = 60_000


def opened(now=1):
    proof = PathProof()
    proof.probed(now, PATIENCE)
    proof.answered(now, 1, 0, now + 100)
    return proof


def report(proof, datagrams, lost):
    """Send the next probe and answer it. Return for how long the path is suspended."""
    now = proof.probe_at
    proof.probed(now, PATIENCE)
    return proof.probe_at - now if proof.answered(now, datagrams, lost, now) else 0


def test_a_path_is_closed_until_its_probe_is_answered():
    proof = PathProof()
    proof.probed(5, PATIENCE)
    proof.answered(4, 1, 0, 6)
    assert (proof.open_until, proof.works(6)) == (0, False)
    proof.answered(5, 1, 0, 7)
    assert (proof.open_until, proof.works(7)) == (5 + PROOF_US, True)


def test_an_overdue_answer_closes_the_path_and_a_late_one_opens_it():
    proof = opened()
    now = proof.probe_at
    assert now == 1 + BUSY_PROBE_US
    proof.probed(now, PATIENCE)
    assert proof.open_until == now + PATIENCE
    assert not proof.works(now + PATIENCE)
    proof.answered(now, 50, 0, now + 2 * PATIENCE)
    assert proof.open_until == now + PROOF_US


def test_probes_become_rare_on_a_closed_path_and_on_an_unused_one():
    proof, intervals = PathProof(), []
    for _ in range(6):
        now = proof.probe_at
        proof.probed(now, PATIENCE)
        intervals.append(proof.probe_at - now)
    assert intervals == [200_000, 400_000, 800_000, 1_600_000, SLOW_PROBE_US, SLOW_PROBE_US]
    assert proof.is_probe_due(proof.probe_at)
    assert not opened().is_probe_due(UNUSED_PROBE_US)
    assert opened().is_probe_due(2 * UNUSED_PROBE_US)


def test_an_answer_from_before_a_reset_opens_nothing():
    proof = opened()
    proof.probed(500_000, PATIENCE)
    proof.reset()
    proof.answered(500_000, 1, 0, 500_100)
    assert proof.open_until == 0


def test_a_single_outage_is_no_loss():
    proof = opened()
    assert report(proof, 3, 1) == 0
    assert proof.works(proof.probe_at)


def test_a_lossy_path_is_suspended_for_longer_after_each_relapse():
    proof = opened()
    assert [report(proof, 40, 2) // SUSPENSION_US for _ in range(6)] == [1, 2, 4, 8, 16, 16]
    assert 16 * SUSPENSION_US == MAX_SUSPENSION_US
    suspended_until = proof.probe_at
    proof.reset()
    proof.doubt()
    assert (proof.open_until, proof.probe_at) == (0, suspended_until)
    assert report(proof, 2000, 0) == 0
    assert report(proof, 40, 2) == SUSPENSION_US


def test_tcp_carries_nearly_everything_at_one_per_cent_loss_and_little_at_rare_loss():
    def share_suspended(loss):
        chance, proof, suspended = random.Random(1), opened(), 0
        while proof.probe_at < 3_600_000_000:
            suspended += report(proof, 20, sum(chance.random() < loss for _ in range(20)))
        return suspended / proof.probe_at

    assert share_suspended(0.01) > 0.8
    assert share_suspended(0.0001) < 0.02
