"""Faults that the seeds of ``python -m dlm.testing.swarm --full-stops`` have found."""

from dlm.node.service import DlmService
from dlm.replication.backlog import PORTION
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.mutation import fails_with, reverted


@fails_with(reverted(DlmService.token, "self.replica.backlog.add_input(self._confirm_alone)", "pass"))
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
