"""A stopping node waits while its clients make progress, and lets remote ones move a few at a time."""

import re
from pathlib import Path

from dlm.node.jobs import WINDOW
from tests.dlm.keeping import FOREVER, KEEP_S, LEASE_S, KeepStage
from vsync.runtime.thread import STOP_S, leave_limit_s
from vsync.types.settings import Settings

ROOT = Path(__file__).parents[4]


def acquire(stage, program, name):
    return stage.call(program, lambda: program.client.acquire(name))


def test_a_stop_that_needs_several_leases_loses_no_lock():
    stage = KeepStage(keep_s=3 * LEASE_S)
    program = stage.program(1)
    handles = [acquire(stage, program, f"r{number}") for number in range(60)]
    program.client._connection.keeper.keeps.batches.size = 1
    program.lag, began = int(LEASE_S / 4 * 1e6), stage.cluster.now
    stage.stop(1)
    assert stage.cluster.now - began > 3 * LEASE_S
    program.lag = 0
    stage.start(1)
    stage.until(lambda: not stage.kept())
    assert all(held.valid for held in handles)


def test_a_stop_right_after_an_undone_drain_waits_for_the_queued_messages():
    stage = KeepStage(keep_s=3 * LEASE_S)
    program = stage.program(1)
    handles = stage.call(program, program.client.all(*map(str, range(WINDOW))).acquire)
    program.client._connection.keeper._stepping_back.size = WINDOW
    more = stage.call(program, program.client.all(*"abcdefgh").acquire)
    stage.call(program, lambda: more._session.call("drain", {"on": True}))
    stage.until(lambda: more.kept)
    let_go = stage.delay_messages(1)
    stage.call(program, lambda: more._session.call("drain", {"on": False}))
    stage.until(lambda: not handles.kept)
    assert more.kept, "one batch at a time"
    stage.cluster[1].leave()
    stage.cluster.advance(4 * LEASE_S)
    let_go()
    stage.until(lambda: not stage.cluster[1].up)
    assert handles.valid
    assert more.valid


def half_way_through_a_stop(stage):
    """A program has had some of its locks kept, one at a time, by its stopping node."""
    program = stage.program(1)
    handles = [acquire(stage, program, f"r{number}") for number in range(20)]
    program.client._connection.keeper.keeps.batches.size = 1
    program.lag = int(LEASE_S / 50 * 1e6)
    stage.cluster[1].leave()
    stage.until(lambda: handles[4].kept)
    assert not handles[-1].kept
    return program, handles


def finish_restart(stage, handles):
    stage.until(lambda: not stage.cluster[1].up, 2 * KEEP_S)
    stage.start(1)
    stage.until(lambda: not stage.kept())
    assert all(held.valid for held in handles)


def test_a_stop_waits_for_a_program_that_pauses_after_it_has_begun_to_answer():
    stage = KeepStage()
    program, handles = half_way_through_a_stop(stage)
    program.stop(int(2.5 * LEASE_S * 1e6))
    finish_restart(stage, handles)


def test_a_program_that_stalls_half_way_delays_the_stop_by_the_keep_time_at_most():
    stage = KeepStage()
    program, _ = half_way_through_a_stop(stage)
    program.stop(FOREVER)
    stage.until(lambda: not stage.cluster[1].up, KEEP_S + 2 * LEASE_S)


def test_a_stop_does_not_count_a_slow_ring_against_a_program():
    stage = KeepStage(keep_s=3 * LEASE_S)
    _, handles = half_way_through_a_stop(stage)
    let_go = stage.delay_messages(1)
    stage.cluster.advance(4 * LEASE_S)
    let_go()
    finish_restart(stage, handles)


def test_a_stop_outlasts_a_short_loss_of_the_quorum():
    stage = KeepStage()
    _, handles = half_way_through_a_stop(stage)
    stage.cluster.network.drop = lambda src, dst, frame: True
    stage.until(lambda: all(each.replica.frozen for each in stage.locks.lockers.values()))
    stage.cluster.network.drop = None
    finish_restart(stage, handles)


def test_a_node_without_a_quorum_does_not_wait_for_its_programs_to_keep_their_locks():
    stage = KeepStage()
    stage.holder(remote=False, keep=None)
    stage.crash(2, 3)
    stage.until(lambda: stage.locks.lockers[1].replica.frozen)
    stage.cluster[1].leave()
    stage.until(lambda: not stage.cluster[1].up, LEASE_S / 2)


def test_a_stop_does_not_count_a_stall_of_the_node_against_a_program():
    stage = KeepStage()
    program, _ = stage.holder(remote=False, keep=None)
    program.stop(FOREVER)
    stage.cluster[1].leave()
    stage.cluster.advance(LEASE_S / 10)
    locker = stage.locks.lockers[1]
    locker.replica.now += int(3 * LEASE_S * 1e6)  # the first input after the stall, before the requests are read
    assert not locker.is_prepared()


def test_a_stalled_program_delays_the_stop_by_two_leases_at_most():
    stage = KeepStage()
    program, _ = stage.holder(remote=False, keep=None)
    program.stop(FOREVER)
    stage.cluster[1].leave()
    stage.until(lambda: not stage.cluster[1].up, 2.5 * LEASE_S)


def test_programs_that_keep_converting_their_locks_do_not_prolong_the_stop():
    stage = KeepStage()

    async def convert_forever(held):
        while True:
            await held.convert("CR")
            await held.convert("PR")

    for _ in range(4):
        program, held = stage.holder(remote=False, mode="PR")
        stage.begin(program, lambda held=held: convert_forever(held))
    stage.cluster.advance(LEASE_S / 20)
    stage.cluster[1].leave()
    stage.until(lambda: not stage.cluster[1].up, 1.5 * LEASE_S)


def test_a_waiting_request_for_an_nl_lock_does_not_prolong_the_stop():
    stage = KeepStage()
    stage.holder(remote=False, node=2)
    stage.waiter()
    waiter = stage.waiter(node=1, mode="NL")
    held = acquire(stage, waiter.program, "other")
    assert not waiter.ended()
    stage.cluster[1].leave()
    stage.until(lambda: not stage.cluster[1].up, LEASE_S / 2)
    stage.start(1)
    stage.until(lambda: not stage.parked())
    assert held.valid
    assert not waiter.ended()


def remote_holders(stage, goes_to):
    programs = [stage.program(1, remote=True) for _ in range(12)]
    handles = [acquire(stage, program, f"r{program.pid}") for program in programs]
    for program in programs:
        program.goes_to = goes_to
    stage.locks.lockers[1].graceful_stop.moving_together = 2
    return programs, handles


def test_remote_holders_move_in_turns_even_if_that_takes_longer_than_the_keep_time():
    stage = KeepStage(keep_s=2 * LEASE_S)
    programs, handles = remote_holders(stage, goes_to=2)
    connecting = []

    def slow_down(program, connect):
        async def slowly():
            connecting.append(program)
            await program.process.sleep(int(LEASE_S / 3 * 1e6) * len(connecting) ** 2 // 2)  # an overloaded node
            connecting.remove(program)
            return await connect()

        program.client._connection.new_channel = slowly

    for program in programs:
        slow_down(program, program.client._connection.new_channel)
    stage.stop(1)
    stage.cluster.advance(4 * LEASE_S)
    assert all(held.valid for held in handles)
    assert {lock.key[0] for lock in stage.kept()} == {2}


def test_slow_moves_do_not_make_the_node_dismiss_the_clients_that_wait():
    stage = KeepStage(keep_s=3 * LEASE_S)
    programs, handles = remote_holders(stage, goes_to=2)

    def slow_down(program, connect):
        async def slowly():
            await program.process.sleep(int(1.5 * LEASE_S * 1e6))
            return await connect()

        program.client._connection.new_channel = slowly

    for program in programs:
        slow_down(program, program.client._connection.new_channel)
    stopping = stage.locks.lockers[1].graceful_stop
    stage.cluster[1].leave()
    stage.until(lambda: stopping._queued)
    stage.until(lambda: not stopping._queued or not stage.cluster[1].up, 12 * LEASE_S)
    assert sum(program.home.id == 2 for program in programs) >= len(programs) - stopping.moving_together
    stage.until(lambda: {lock.key[0] for lock in stage.kept()} == {2})
    assert all(held.valid for held in handles)


def test_remote_holders_that_know_no_other_node_wait_for_the_restart():
    stage = KeepStage()
    _, handles = remote_holders(stage, goes_to=1)
    stage.stop(1)
    stage.start(1)
    stage.until(lambda: not stage.parked())
    assert all(held.valid for held in handles)


def test_the_shipped_stop_timeouts_cover_the_longest_stop():
    longest = leave_limit_s(Settings()) + STOP_S
    unit = (ROOT / "vsync/cluster/install/files/vsyncd.service").read_text()
    manifest = (ROOT / "configs/kubernetes/vsync.yaml").read_text()
    drain = int(re.search(r'drain, --timeout, "(\d+)"', manifest)[1])
    assert longest <= int(re.search(r"TimeoutStopSec=(\d+)", unit)[1])
    compose = (ROOT / "configs/compose/compose.yaml").read_text()
    assert longest <= int(re.search(r"stop_grace_period: (\d+)s", compose)[1])
    assert longest + drain <= int(re.search(r"terminationGracePeriodSeconds: (\d+)", manifest)[1])
