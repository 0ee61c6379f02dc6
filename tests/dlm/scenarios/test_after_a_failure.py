"""The table "After a failure" of docs/guarantees.md: what the holder sees, and when a waiter gets its lock.

The programs use the real client. The page's times are multiples of the lease and the keep time.
"""

import pytest

from dlm.client.session.keeping import keeps
from dlm.client.session.keeping.moves import Moves
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.restarts.full_stop import FullStop
from tests.dlm.client.session.keeping.faults import TICKET_S
from tests.dlm.keeping import FOREVER, KEEP_S, LEASE_S, TIMING, KeepStage
from tests.lab.locks.programs.beliefs import would_be_valid
from tests.lab.mutant import FIRST
from tests.mutation import fails_with, reverted
from vsync.ipc.remote.lease import Promise

TOKEN_S = TIMING.token / 1e6
KEPT_S = LEASE_S + KEEP_S  #: "about 12 s" with the default timers
NO_RESUME = reverted(Moves._resume, FIRST, "return")
NO_KEEP_TIME = reverted(ParkedLocks._time_over, " + stretched(1000 * milliseconds)", "")
TWO_KEEP_TIMES = reverted(ParkedLocks._time_over, "1000 * milliseconds", "2000 * milliseconds")
NO_LAST_LEASE = reverted(Promise.answer, "max(self.until, came + span)", "0")
NOTHING_IS_SAVED = reverted(FullStop.leaves_quorum_behind, FIRST, "return True")


def contended(remote, keep):
    """A program at node 1 has held ``r`` for a while, and another one waits for it at node 3."""
    stage = KeepStage(stable=True)
    program, held = stage.holder(remote, keep=keep)
    waiter = stage.waiter()
    stage.cluster.advance(LEASE_S)
    return stage, program, held, waiter


def stays_valid(stage, held, seconds):
    """Check after each event, and without a look that the handle would remember."""
    end = stage.cluster.now + seconds
    stage.until(lambda: stage.cluster.now >= end or not would_be_valid(held), seconds + LEASE_S)
    assert held.valid


def passes_on_after(seconds, stage, held, waiter, since):
    stage.takes_over(waiter, held)
    assert waiter.ended_at - since == pytest.approx(seconds, abs=LEASE_S / 2)


# ---------------------------------------------------------------- a program fails


def test_a_paused_local_program_keeps_its_lock_until_it_is_killed():
    stage, program, held, waiter = contended(remote=False, keep=None)
    program.stop(FOREVER)
    stays_valid(stage, held, 2 * KEPT_S)
    assert not waiter.ended()
    program.kill()
    stage.until(waiter.ended, LEASE_S / 4)
    assert waiter.result.fence > held.fence


@fails_with(NO_LAST_LEASE)
@pytest.mark.parametrize(("keep", "seconds"), [(False, LEASE_S), (None, LEASE_S + KEPT_S)])
def test_the_lock_of_a_killed_remote_program_is_free_after_a_fixed_time(keep, seconds):
    """No node can tell whether the program, or a command that it has started, is still running."""
    stage, program, held, waiter = contended(remote=True, keep=keep)
    killed_at = stage.cluster.now
    program.kill()
    assert stage.result(waiter).fence > held.fence
    assert waiter.ended_at - killed_at == pytest.approx(seconds, abs=LEASE_S / 2)


@fails_with(NO_LAST_LEASE)
def test_a_remote_lock_is_not_valid_beside_the_next_one_if_only_the_node_sees_the_connection_end():
    stage, program, held, waiter = contended(remote=True, keep=False)
    program.cut_off()
    program.channel.end.take([])
    stays_valid(stage, held, LEASE_S / 4)
    stage.takes_over(waiter, held)


@fails_with(NO_RESUME)
@pytest.mark.parametrize("fault", ["reset", "silence"])
def test_a_kept_lock_outlives_its_connection(fault):
    stage, program, held, waiter = contended(remote=True, keep=None)
    program.cut_off()
    if fault == "reset":
        program.reset(goes_to=None)
    stays_valid(stage, held, KEEP_S / 2)
    program.goes_to = 2
    stage.outlives(held, waiter, at=2)


# ---------------------------------------------------------------- one daemon crashes


@fails_with(NO_RESUME, reverted(keeps._wants_keep_time, "session.channel.remote or ", ""))
def test_a_remote_lock_and_a_term_move_to_another_node_when_their_daemon_crashes():
    stage, program, held, waiter = contended(remote=True, keep=None)
    rival, leader = stage.program(3), stage.program(1, remote=True)
    term = stage.call(leader, leader.client.election("e").campaign)
    campaign = stage.begin(rival, rival.client.election("e").campaign)
    stage.cluster.advance(LEASE_S)
    fence, program.goes_to, leader.goes_to = held.fence, 2, 2
    stage.crash(1)
    stays_valid(stage, held, 2 * KEPT_S)
    assert (held.fence, waiter.ended()) == (fence, False)
    assert (term.valid, campaign.ended()) == (True, False)
    stage.call(program, held.release)
    stage.takes_over(waiter, held)


@fails_with(NO_RESUME)
def test_a_kept_local_lock_outlives_a_crash_if_its_daemon_returns_in_time():
    stage, _, held, waiter = contended(remote=False, keep=True)
    stage.crash(1)
    stays_valid(stage, held, KEEP_S / 2)
    stage.cluster.restart(1)
    stage.outlives(held, waiter, at=1)


@fails_with(NO_KEEP_TIME, TWO_KEEP_TIMES)
@pytest.mark.parametrize(("remote", "keep"), [(True, None), (False, True)], ids=["remote", "local"])
def test_a_kept_lock_that_reaches_no_node_after_a_crash_passes_on_after_the_keep_time(remote, keep):
    stage, _, held, waiter = contended(remote, keep)
    crashed_at = stage.cluster.now
    stage.crash(1)
    stays_valid(stage, held, KEEP_S)
    passes_on_after(KEPT_S + TOKEN_S, stage, held, waiter, crashed_at)


@fails_with(reverted(keeps._wants_keep_time, FIRST, "return True"))
def test_a_crash_costs_an_ordinary_local_lock_after_one_lease():
    stage, _, held, waiter = contended(remote=False, keep=None)
    stage.cluster.advance(TICKET_S)
    crashed_at = stage.cluster.now
    stage.crash(1)
    passes_on_after(LEASE_S, stage, held, waiter, crashed_at)
    assert held.suspended


def test_an_ordinary_remote_lock_is_lost_in_a_crash_although_its_program_reaches_another_node():
    stage, program, held, waiter = contended(remote=True, keep=False)
    crashed_at, program.goes_to = stage.cluster.now, 2
    stage.crash(1)
    passes_on_after(LEASE_S, stage, held, waiter, crashed_at)
    assert not held.suspended


# ---------------------------------------------------------------- one daemon restarts gracefully


@fails_with(NO_RESUME, reverted(keeps._wants_keep_time, " or session.phase", ""))
def test_a_local_lock_outlives_a_planned_restart_and_is_ordinary_again():
    stage, _, held, waiter = contended(remote=False, keep=None)
    fence = held.fence
    assert not held.kept
    stage.stop(1)
    stays_valid(stage, held, KEEP_S * 3 / 4)
    stage.cluster.restart(1)
    stays_valid(stage, held, 2 * KEPT_S)
    assert (held.fence, held.kept, waiter.ended()) == (fence, False, False)


@fails_with(NO_RESUME)
def test_a_remote_lock_moves_away_from_each_daemon_of_a_rolling_restart():
    stage, program, held, waiter = contended(remote=True, keep=None)
    for stopping, other in (1, 2), (2, 1):
        program.goes_to = other
        stage.cluster[stopping].leave()
        stage.outlives(held, waiter, at=other)
        stage.start(stopping)


@fails_with(NO_KEEP_TIME, TWO_KEEP_TIMES)
def test_a_local_lock_passes_on_after_the_keep_time_if_its_daemon_does_not_return():
    stage, _, held, waiter = contended(remote=False, keep=None)
    stage.stop(1)
    stopped_at = stage.cluster.now
    stays_valid(stage, held, KEEP_S - LEASE_S / 4)
    passes_on_after(KEPT_S, stage, held, waiter, stopped_at)
    assert held.suspended


# ---------------------------------------------------------------- all daemons


@fails_with(NOTHING_IS_SAVED, NO_RESUME)
@pytest.mark.parametrize("remote", [False, True], ids=["local", "remote"])
def test_a_lock_stays_valid_if_all_daemons_return_within_half_the_keep_time(remote):
    stage, _, held, waiter = contended(remote, keep=None)
    fence = held.fence
    stage.stop_together(1, 2, 3)
    stays_valid(stage, held, KEEP_S / 2)
    for node in 1, 2, 3:
        stage.cluster.restart(node)
    stays_valid(stage, held, 2 * KEPT_S)
    assert (held.fence, waiter.ended()) == (fence, False)


@fails_with(NO_KEEP_TIME, TWO_KEEP_TIMES)
def test_a_lock_that_is_not_resumed_after_a_stop_of_all_daemons_passes_on_one_keep_time_after_the_start():
    stage, program, held, waiter = contended(remote=False, keep=None)
    stage.stop_together(1, 2, 3)
    program.goes_to = None
    stage.cluster.advance(2 * KEPT_S)
    assert held.suspended
    stage.start(1, 2, 3)
    passes_on_after(KEPT_S, stage, held, waiter, stage.cluster.now)


@pytest.mark.parametrize("nodes", [1, 3])
def test_a_crash_of_all_daemons_costs_even_a_kept_lock(nodes):
    stage, everybody = KeepStage(nodes, stable=True), range(1, nodes + 1)
    _, held = stage.holder(remote=False, keep=True)
    stage.crash(*everybody)
    stage.start(*everybody)
    started_at = stage.cluster.now
    passes_on_after(KEPT_S, stage, held, stage.waiter(node=1), started_at)
    assert not held.suspended
