"""A joiner learns how much time each parked lock has left (M25)."""

import pytest

from dlm.node.locks.parked_locks import ParkedLocks
from dlm.table.copies.catch_up import ReplayLog
from dlm.table.copies.state_transfer import Donor, Joiner
from dlm.table.messages import decode
from dlm.table.snapshot import Damage
from dlm.table.turn_budget import ITEM_COST, UNLIMITED
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.mutation import fails_with, reverted


def parked(count=1):
    """Return a stage whose node 3 is down, with the locks ``r0``, ``r1`` and so on of a killed program."""
    stage = KeepStage()
    stage.call(holder := stage.program(1, remote=True), lambda: holder.client.set_space("default", answer="stable"))
    calls = [stage.begin(holder, lambda n=n: holder.client.acquire(f"r{n}", keep=True)) for n in range(count)]
    stage.until(lambda: all(call.ended() for call in calls))
    holder.kill()
    stage.until(lambda: len(stage.parked()) == count)
    stage.crash(3)
    return stage


def overdue(stage, node):
    return len(stage.locks.lockers[node].table.waits.overdue.locks)


def try_at_joiner(stage, name="r0"):
    """The request waits at the node until that has the table."""
    stage.cluster.restart(3)
    stage.until(lambda: stage.locks.lockers[3].replica.joiner)
    program = stage.program(3)
    return stage.call(program, lambda: program.client.try_lock(name))


def test_the_first_try_at_a_joiner_succeeds_on_an_overdue_lock():
    stage = parked()
    stage.until(lambda: overdue(stage, 1))
    assert try_at_joiner(stage) is not None


@fails_with(reverted(Joiner._note_times, "stretched(left_us)", "0"))
def test_a_lock_becomes_overdue_at_a_joiner_just_after_it_does_at_the_donor():
    stage = parked()
    stage.cluster.advance(KEEP_S / 2)
    stage.start(3)
    stage.until(lambda: overdue(stage, 1) or overdue(stage, 3))
    assert not overdue(stage, 3)
    stage.until(lambda: overdue(stage, 3), LEASE_S / 4)


def transfer(table, joiner, note_for, read_at=0):
    donor = Donor(joiner.ring, table, 0, note_for)
    while not donor.done:
        donor.refill(donor.next_deadline() or 0)
        for chunk in map(decode, list(donor.due())):
            donor.on_chunk(chunk)
            joiner.on_chunk(chunk)
    joiner.catch_up(UNLIMITED, read_at, ReplayLog())


@fails_with(reverted(Joiner.catch_up, " = self._now = ", " = "))
def test_a_joiner_counts_from_when_it_reads_the_time():
    donor = parked().locks.lockers[1]
    (row,), joiner = donor.parked.times_left(), Joiner(donor.table.ring, 3, 0)
    transfer(donor.table, joiner, donor.parked.note_for, read_at=5_000_000)
    assert joiner.deadlines[0][0] > 5_000_000 + row.left_us


@pytest.mark.long
def test_many_times_are_adopted_in_several_turns_and_before_the_first_request(monkeypatch):
    count, adopt, turns = 400, ParkedLocks.adopt, []
    stage = parked(count)
    stage.until(lambda: overdue(stage, 1) == count)
    monkeypatch.setattr("dlm.table.copies.backlog.PORTION", 16 * ITEM_COST)

    def counted(self, times):
        turns.append(self._replica.backlog.busy)
        adopt(self, times)

    monkeypatch.setattr(ParkedLocks, "adopt", counted)
    assert try_at_joiner(stage, f"r{count - 1}") is not None
    assert (overdue(stage, 3), turns[-1]) == (count - 1, True)


def test_a_saved_table_has_no_times():
    stage = parked()
    stage.until(lambda: overdue(stage, 1))
    stage.stop_together(1, 2)
    stage.start(1, 2)
    stage.start(3)
    stage.cluster.advance(KEEP_S)
    assert stage.parked()
    assert [overdue(stage, node) for node in (1, 2, 3)] == [0, 0, 0]


def test_times_that_cannot_be_read_are_damage():
    table = parked().locks.lockers[1].table
    with pytest.raises(Damage):
        transfer(table, Joiner(table.ring, 3, 0), lambda resource: [(1, 2, b"", "soon")])
