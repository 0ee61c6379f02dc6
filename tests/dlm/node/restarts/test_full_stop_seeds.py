"""Faults that the seeds of ``python -m tests.sim full-stops`` have found."""

from dlm.table.copies.backlog import PORTION
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named


def test_a_single_node_answers_a_resume_that_is_delivered_during_long_work():
    """No later token told it that the message was stable, so the lock was lost unless another request came."""
    stage = KeepStage(nodes=1)
    _, held = stage.holder(remote=False)
    stage.stop(1)
    stage.start(1)
    locker = stage.locks.lockers[1]
    resume = locker.operations.resume

    def resume_before_long_work(handle):
        resume(handle)
        locker.replica.backlog.start(iter([PORTION] * 20))

    locker.operations.resume = resume_before_long_work
    stage.cluster.advance(KEEP_S + 3 * LEASE_S)
    assert held.valid


@fails_with(named(MUTANTS, "full stop: a stopping node does not wait for the reports of the others"))
def test_a_paused_node_gives_a_late_client_time_to_read_the_reply_to_keep():
    """The node reported that it was ready as soon as it had sent the reply, and the lease ended first."""
    stage = KeepStage()
    program, held = stage.holder(remote=False, keep=None, node=3)
    program.stop(round(LEASE_S / 4 * 1e6))
    for node in (1, 2):
        stage.cluster[node].leave()
    stage.until(lambda: stage.kept(3))
    program.stop(round(LEASE_S / 10 * 1e6))
    stage.until(lambda: not stage.cluster[3].view.primary)
    assert would_be_valid(held)
