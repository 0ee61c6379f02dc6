"""A break waits for the keep time that the table has, whatever the holder's node believes."""

from dlm.node.locks.taken_locks import TakenLocks
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.mutation import fails_with, reverted

TRUSTS_THE_SESSION = reverted(TakenLocks._seal, "keep_time_in_table(replica.table, handle)", "0")


def break_behind_a_partition(stage, holder, held):
    waiter, operator = stage.waiter(), stage.program(2)
    holder.cut_off()
    stage.begin(operator, lambda: operator.client.break_lock("r"))
    stage.takes_over(waiter, held)


@fails_with(TRUSTS_THE_SESSION)
def test_a_lock_that_was_resumed_before_the_first_view_of_a_node_with_an_empty_disk():
    stage = KeepStage(keep_s=0)  # so the node cannot take the keep time from its file
    stage.set_keep(KEEP_S)
    holder, held = stage.holder()
    stage.crash(1)
    stage.cluster[1].lose_disk()
    stage.cluster.partition({1}, {2, 3})
    stage.cluster.restart(1)
    stage.until(lambda: any(session.kept for session in stage.locks.lockers[1].sessions.values()))
    stage.cluster.heal()
    stage.cluster.advance(3 * LEASE_S)
    assert held.valid
    assert not stage.parked()
    break_behind_a_partition(stage, holder, held)


@fails_with(TRUSTS_THE_SESSION)
def test_a_lock_that_was_kept_again_for_a_shorter_time():
    """Its client may never get the second reply, and then relies on the first one."""
    stage = KeepStage()
    holder, held = stage.holder()
    reply = held._session.request("keep", {"h": held._serial, "secret": held._record.kept.secret, "keep_us": 1000})
    stage.until(reply.done)
    assert reply.error is None
    break_behind_a_partition(stage, holder, held)
