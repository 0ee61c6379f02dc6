"""A stop that takes the quorum first makes all members keep their locks (M15, M16)."""

from itertools import permutations

import pytest

from dlm.node.locks import deferred_replies
from dlm.table.messages import TAG, Kind, decode
from tests.dlm.keeping import FOREVER, KEEP_S, LEASE_S, KeepStage
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named, reverted
from vsync.cluster.management.own_node import standing_of
from vsync.core import core
from vsync.service import Undelivered


def holders(stage, remote=False):
    """Give a program at each node an ordinary lock of its own."""
    programs = [stage.program(node.id, remote) for node in stage.cluster]
    return [stage.call(each, lambda each=each: each.client.acquire(f"of {each.goes_to}")) for each in programs]


def is_chunk(payload):
    return payload[0] == TAG and decode(payload).kind == Kind.CHUNK


def survive(stage, handles):
    """The handles stay valid for longer than a parked lock could, with their tokens."""
    fences = [held.fence for held in handles]
    stage.cluster.advance(KEEP_S + 3 * LEASE_S)
    assert [(held.valid, held.fence) for held in handles] == [(True, fence) for fence in fences]


@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.parametrize("nodes", [1, 2, 3, 5])
@pytest.mark.long(except_every=3)
def test_locks_survive_a_stop_of_all_nodes_at_once(nodes, remote):
    stage, everybody = KeepStage(nodes), range(1, nodes + 1)
    handles = holders(stage, remote)
    stage.stop_together(*everybody)
    stage.cluster.advance(KEEP_S / 2)
    stage.start(*everybody)
    survive(stage, handles)
    assert "saved" in map(stage.origin, everybody)


@fails_with(named(MUTANTS, "full stop: the saved table lacks the undelivered messages"))
def test_a_saved_table_has_the_messages_that_its_node_has_not_delivered():
    """Another member may have delivered them, and have told its program."""
    stage = KeepStage()
    program = stage.program(2)
    holders(stage)
    stage.cluster.advance(1)
    behind, ahead, undelivered = stage.locks.lockers[1], stage.locks.lockers[2], []
    table, before = behind.table, behind.table.applied

    def hold_back(origin, position, payload, installing, now):
        undelivered.append(Undelivered(table.ring, origin, payload))

    behind.deliver = hold_back
    stage.begin(program, lambda: program.client.acquire("new"))
    stage.until(lambda: undelivered and ahead.table.applied > before)
    assert table.applied == before
    list(behind.saving.pieces(undelivered))
    assert table.applied == ahead.table.applied


@fails_with(named(MUTANTS, "full stop: a node leaves before its own announcement"))
def test_a_node_does_not_leave_before_its_announcement_is_ordered():
    """Another member may be stopping simultaneously, and then no quorum would stay."""
    stage = KeepStage(3)
    node, full_stop = stage.cluster[3], stage.locks.lockers[3].full_stop
    let_go = stage.delay_messages(3)
    node.core.prepare_to_leave(node.clock())
    stage.cluster.advance(LEASE_S / 4)
    assert not full_stop.lets_leave()
    let_go()
    stage.until(full_stop.lets_leave)


def test_autopilot_learns_which_members_are_stopping():
    stage = KeepStage(3)
    stage.cluster[3].core.prepare_to_leave(stage.cluster[3].clock())
    stage.cluster.advance(1)
    assert standing_of(stage.cluster[1].core).stopping == (3,)
    stage.stop(3)
    stage.cluster.settle()
    assert standing_of(stage.cluster[1].core).stopping == ()


@pytest.mark.parametrize("order", list(permutations((1, 2, 3))), ids=str)
@pytest.mark.long(except_every=3)
def test_any_quorum_continues_the_table_after_a_stop_in_order(order):
    stage = KeepStage()
    handles = holders(stage)
    for node in order:
        stage.stop(node)
    stage.start(1, 2)
    survive(stage, handles[:2])


def test_the_last_node_keeps_its_locks_although_it_has_no_quorum_when_it_stops():
    stage = KeepStage()
    handles = holders(stage)
    for node in (1, 2, 3):
        stage.stop(node)
    stage.start(1, 2, 3)
    survive(stage, handles)


def test_a_node_that_stays_up_retains_its_locks_while_the_others_restart():
    stage = KeepStage()
    held = holders(stage)[2]
    stage.stop_together(1, 2)
    stage.cluster.advance(KEEP_S / 2)
    assert held.valid
    stage.start(1, 2)
    survive(stage, [held])
    assert not held.kept, "the pause has ended"


def test_a_node_that_is_stopped_while_it_joins_does_not_end_the_keeping_of_the_others():
    stage = KeepStage()
    held = holders(stage)[1]
    stage.stop(3)
    stage.stop(1)
    stage.cluster.restart(3)
    stage.until(lambda: stage.cluster[3].state == "recovery" and stage.cluster[2].state == "recovery")
    stage.stop(3)
    stage.cluster.advance(2 * LEASE_S)
    assert held.valid


@fails_with(reverted(deferred_replies.why_deferred, "replica.paused and handle.mode == NONE", "False"))
def test_a_paused_node_grants_a_new_lock_only_when_the_quorum_is_back():
    stage = KeepStage()
    stalled, _ = stage.holder(remote=False, keep=None, node=1)
    stalled.lag = FOREVER
    program = stage.program(3)
    stage.call(program, lambda: program.client.acquire("first"))
    stage.cluster[1].leave()
    stage.cluster[2].leave()
    stage.until(lambda: stage.locks.lockers[3].replica.paused)
    call = stage.begin(program, lambda: program.client.acquire("second"))
    stage.until(lambda: not stage.cluster[1].up and not stage.cluster[2].up)
    assert not call.ended()
    stage.start(1, 2)
    assert stage.result(call).valid


@fails_with(named(MUTANTS, "full stop: cached locks stay usable during a pause"))
def test_a_paused_node_lets_no_program_use_a_cached_lock():
    stage = KeepStage()
    stalled, _ = stage.holder(remote=False, keep=None, node=1)
    stalled.lag = FOREVER
    program, replica = stage.program(3), stage.locks.lockers[3].replica

    async def use_before_and_during_the_pause():
        """A cached lock belongs to one task, which needs a fencing token for each further use."""
        entry = None
        while entry is None or not 0 < entry.uses < entry.given - 1:
            held = await program.client.acquire("cached", cache=True)
            entry = held._record.entry
            await held.release()
        stage.cluster[1].leave()
        stage.cluster[2].leave()
        while not replica.paused:
            await program.process.sleep(1000)
        return await program.client.acquire("cached", cache=True)

    call = stage.begin(program, use_before_and_during_the_pause)
    stage.until(lambda: replica.paused)
    stage.cluster.advance(LEASE_S / 4)
    assert not call.ended()


def test_a_node_that_stops_without_a_quorum_stays_paused():
    """Otherwise it would send its remote clients to other nodes, although none can serve them."""
    stage = KeepStage()
    stage.stop_together(1, 2)
    stage.until(lambda: not stage.cluster[3].view.primary)
    replica = stage.locks.lockers[3].replica
    assert replica.paused
    stage.stop(3)
    assert replica.paused


def test_a_lock_that_cannot_be_kept_delays_the_stop_by_one_lease_only():
    stage = KeepStage()
    stage.holder(remote=False, keep=False, node=3)
    began = stage.cluster.now
    stage.stop_together(1, 2)
    assert stage.cluster.now - began < 2 * LEASE_S


@fails_with(named(MUTANTS, "full stop: a node without a quorum waits for the keep time"))
@pytest.mark.parametrize("remote", [False, True])
def test_a_node_that_the_others_have_left_behind_stops_before_its_kept_locks_expire(remote):
    """Node 1 misses the stop of the others, so the KEEP of its second program can never be confirmed."""
    stage = KeepStage()
    _, held = stage.holder(remote)
    program = stage.program(1)
    ordinary = stage.call(program, lambda: program.client.acquire("ordinary"))
    stage.cluster.network.drop = lambda src, dst, frame: (src == 1) != (dst == 1)
    stage.stop_together(1, 2, 3)
    assert not ordinary.valid
    stage.cluster.network.drop = None
    stage.start(1, 2, 3)
    survive(stage, [held])


def test_a_remote_client_does_not_move_to_a_node_that_is_about_to_lose_the_quorum():
    stage = KeepStage()
    program, held = stage.holder(remote=True)
    program.goes_to, program.lag, channel = 3, int(LEASE_S / 8 * 1e6), program.channel
    stage.cluster[1].leave()
    stage.cluster[2].leave()
    stage.until(lambda: not stage.locks.lockers[1].graceful_stop._unready)
    assert program.channel is channel
    stage.until(lambda: not stage.cluster[1].up and not stage.cluster[2].up)
    stage.start(1, 2)
    survive(stage, [held])


def test_a_rolling_restart_writes_no_file_and_pauses_nobody():
    stage = KeepStage()
    held = holders(stage)[2]
    stage.stop(1)
    assert not stage.cluster[1].saved
    assert not held.kept


@fails_with(
    named(MUTANTS, "full stop: the only node with the table leaves a quorum of joiners"),
    named(MUTANTS, "full stop: a node leaves while other members lack the table"),
)
def test_the_last_node_with_the_table_waits_until_quicker_nodes_have_received_it():
    stage = KeepStage()
    held = stage.holder(remote=False, keep=None, node=1)[1]
    stage.stop_together(1, 2)
    stage.cluster[1].saved = stage.cluster[2].saved = {}
    host, chunks = stage.locks.lockers[3].host, []
    submit = host.submit
    host.submit = lambda data, **more: chunks.append(data) if is_chunk(data) else submit(data, **more)
    stage.cluster.restart(1)
    stage.cluster.restart(2)
    stage.until(lambda: len(stage.cluster[3].view.members) == 3 and chunks)
    stage.cluster[3].leave()
    stage.cluster.advance(LEASE_S / 2)
    del host.submit
    for chunk in chunks if stage.cluster[3].up else ():
        submit(chunk)
    stage.until(lambda: not stage.cluster[3].up)
    survive(stage, [held])


def test_a_node_that_is_slow_to_say_goodbye_does_not_count_as_failed():
    stage = KeepStage()
    program = stage.program(3)
    stage.call(program, lambda: program.client.create_space("disks", recovery=True))
    space = stage.open(program, "disks")
    stage.call(program, lambda: space.acquire("r"))
    program.lag = FOREVER  # its node waits for its lease before it says goodbye
    stage.stop_together(1, 2, 3)
    stage.start(1, 2)
    assert stage.result(stage.waiter(node=1, space="disks")).valid


def test_a_node_does_not_wait_for_the_goodbye_of_another_if_a_quorum_stays():
    stage = KeepStage(nodes=5)
    stalled, _ = stage.holder(remote=False, keep=None, node=2)
    stalled.lag = FOREVER  # its node waits for its lease before it says goodbye
    began = stage.cluster.now
    stage.cluster[2].leave()
    stage.stop(1)
    assert stage.cluster.now - began < LEASE_S / 4
    assert stage.cluster[2].up


def test_a_node_waits_for_a_goodbye_that_takes_longer_than_its_own_patience(monkeypatch):
    monkeypatch.setattr(core, "LEAVE_PATIENCE", round(LEASE_S / 4 * 1e6))  # as with a lease of 8 s
    stage = KeepStage()
    local = stage.program(3)
    stage.call(local, lambda: local.client.create_space("disks", recovery=True))
    space = stage.open(local, "disks")
    stage.call(local, lambda: space.acquire("r"))
    remote, _ = stage.holder(remote=True, node=3)
    local.lag = FOREVER
    for node in (1, 2, 3):
        stage.cluster[node].leave()
    stage.cluster.advance(0.9 * LEASE_S)
    remote.cut_off()  # its node waits for one lease of each program, one after the other
    stage.until(lambda: not any(node.up for node in stage.cluster))
    stage.start(1, 2)
    assert stage.result(stage.waiter(node=1, space="disks")).valid


def test_a_node_that_a_view_admits_again_after_its_goodbye_repeats_it():
    stage = KeepStage()
    leaver = stage.locks.lockers[1]
    leaver.full_stop.awaits_goodbyes = lambda: True
    stage.cluster[1].leave()
    stage.until(lambda: leaver.table.members[1].said_goodbye)
    before = stage.cluster[1].view.id
    stage.cluster[2].reform()
    stage.until(lambda: stage.cluster[1].view.id != before)
    del leaver.full_stop.awaits_goodbyes
    stage.until(lambda: len(stage.cluster[2].view.members) == 2)
    assert stage.grants(), "no grace period follows a goodbye"


def test_names_stay_blocked_if_the_last_node_returns_while_an_application_recovers_them():
    stage = KeepStage()
    program = stage.program(1)
    stage.call(program, lambda: program.client.create_space("disks", recovery=True))
    _, held = stage.holder(remote=False, keep=None, space="disks", node=3)
    for node in (1, 2, 3):
        stage.stop(node)
    stage.start(1, 2)
    recoverer = stage.program(2)
    disks = stage.open(recoverer, "disks")
    failure = stage.call(recoverer, disks.next_recovery)
    stage.start(3)
    waiter = stage.waiter(node=1, space="disks")
    stage.cluster.advance(KEEP_S)
    assert not waiter.ended()
    assert stage.call(recoverer, lambda: disks.recovered(failure)) is None
    stage.takes_over(waiter, held)
