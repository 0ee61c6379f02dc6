"""A request for a ticket crosses the news that the node stops, and the lock can have no ticket (M28).

The node and the library each save the lock without the other's help. Clients in other languages rely on the node.
"""

import pytest

from dlm.client.session.keeping.keeps import Keeps
from dlm.node.locks import kept_locks
from dlm.node.locks.kept_locks import KeptLocks
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.mutant import FIRST
from tests.lab.ring.simulator.host import SESSION
from tests.mutation import reverted

NODE_REFUSES = reverted(KeptLocks.asks_to_keep, FIRST, "return False")
LIBRARY_GIVES_UP = reverted(Keeps._was_refused, FIRST, "if (record.serial, False) in self.refused: return True")
STOPS = pytest.mark.parametrize("stopping", [(1,), (2, 3)], ids=["stop", "pause"])


def cross(stage, program, announce, in_flight=3):
    """Return new handles whose first requests for tickets reach node 1 only after ``announce()``."""
    handles = [stage.call(program, lambda name=name: program.client.acquire(name)) for name in "abcde"]
    batches, channel = program.client._connection.keeper.keeps.batches, program.channel
    batches.size, channel.cut = in_flight, True
    stage.until(lambda: len(batches.in_flight) == in_flight, 10)
    announce()
    stage.until(lambda: channel._down.frames)
    channel.cut = False
    channel._down.go_on()
    channel._up.go_on()
    return handles


def restart_loses_nothing(stage, stopping, program=None, in_flight=3):
    def stop():
        for node in stopping:
            stage.cluster[node].leave()

    handles = cross(stage, program or stage.program(1), stop, in_flight)
    stage.until(lambda: not any(stage.cluster[node].up for node in stopping))
    stage.cluster.advance(2 * LEASE_S)
    assert [held.valid and held.kept for held in handles] == [True] * 5
    stage.start(*stopping)
    stage.until(lambda: not any(held.kept for held in handles), 2 * KEEP_S)
    assert all(held.valid for held in handles)


@STOPS
def test_the_node_keeps_the_young_locks_of_a_library_that_does_not_ask_again(stopping):
    with LIBRARY_GIVES_UP.alive():
        restart_loses_nothing(KeepStage(), stopping)


@STOPS
def test_the_library_keeps_its_young_locks_at_a_node_that_refuses_their_tickets(stopping):
    with NODE_REFUSES.alive():
        restart_loses_nothing(KeepStage(), stopping)


def test_the_library_is_not_ready_when_the_last_reply_refuses_a_ticket():
    with NODE_REFUSES.alive():
        restart_loses_nothing(KeepStage(), (1,), in_flight=5)


def test_the_library_is_not_ready_when_another_thread_reads_the_refusals_during_a_poll(monkeypatch):
    stage, answered, unread, kept_when_ready = KeepStage(), Keeps._answered, [], []
    program = stage.program(1)
    keeper = program.client._connection.keeper

    def answer_later(keeps, kept, reply):
        if reply.error is None:
            answered(keeps, kept, reply)
        else:
            unread.append((keeps, kept, reply))

    def read_in_the_middle_of_a_poll(now, step_back=keeper._step_back):
        if len(unread) == 5:
            while unread:
                answered(*unread.pop())
        return step_back(now)

    def count_kept_locks(session, let_node_stop=keeper._let_node_stop):
        kept_when_ready.append(len(stage.kept()))
        let_node_stop(session)

    monkeypatch.setattr(Keeps, "_answered", answer_later)
    keeper._step_back, keeper._let_node_stop = read_in_the_middle_of_a_poll, count_kept_locks
    with NODE_REFUSES.alive():
        restart_loses_nothing(stage, (1,), program, in_flight=5)
    assert kept_when_ready == [5]


@STOPS
@pytest.mark.parametrize("room", [1, 5])
@pytest.mark.long(except_every=3)
def test_a_restart_keeps_young_locks_whether_or_not_the_node_has_room_for_tickets(monkeypatch, room, stopping):
    monkeypatch.setattr(kept_locks, "MAX_TICKETS_PER_NODE", room)
    restart_loses_nothing(KeepStage(stable=True), stopping)


def test_young_locks_are_kept_in_a_drain_and_are_ordinary_when_it_is_undone():
    stage = KeepStage()

    def drain(on):
        stage.cluster[1].request(SESSION, 0, "dlm", "drain", {"on": on})

    handles = cross(stage, stage.program(1), lambda: drain(True))
    stage.until(lambda: all(held.kept for held in handles), LEASE_S)
    drain(False)
    stage.until(lambda: not stage.kept(), LEASE_S)
    assert all(held.valid and not held.kept for held in handles)
