"""Reads send no ordered message, and are as fresh as if they did."""

import pytest

import dlm
from dlm.node.observing.reads import Reads
from dlm.node.requests import observer_requests
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.ring.frame_faults import MESSAGE_FRAMES, TYPE_AT
from tests.mutation import fails_with, reverted
from vsync.core.core import Core
from vsync.ring.ordering import delivery

YEAR = 365 * 86400


def sent(stage):
    return sum(locker.replica.outbox.sent for locker in stage.locks.lockers.values())


def leads(stage, node, identity="first", **options):
    program = stage.program(node)
    return program, stage.call(program, program.client.election("e", identity, **options).campaign)


def leader_at(stage, program):
    return stage.call(program, program.client.election("e").leader)


def test_a_term_costs_two_messages_and_a_read_none():
    stage = KeepStage()
    reader, before = stage.program(2), sent(stage)
    program, term = leads(stage, 1)
    assert leader_at(stage, reader) == dlm.Leader("first", term.fence, 1, program.channel.welcome["session"])
    stage.call(program, term.resign)
    assert leader_at(stage, reader) is None
    assert sent(stage) - before == 2


def test_the_name_of_an_election_stays_shared_although_one_node_uses_it():
    stage = KeepStage()
    reader, before = stage.program(2), sent(stage)
    for _ in range(12):
        program, term = leads(stage, 1)
        assert leader_at(stage, reader).term == term.fence
        stage.call(program, term.resign)
    assert sent(stage) - before == 2 * 12


def test_a_finished_job_and_a_counter_are_read_without_a_message_and_a_reset_is_seen():
    stage = KeepStage()
    writer, reader = stage.program(1), stage.program(2)

    def offer(program):
        return stage.call(program, lambda: program.client.once_per("job", YEAR, id, tz="UTC"))

    assert offer(writer) is True
    assert stage.call(writer, writer.client.counter("n").add) == 1
    before = sent(stage)
    assert offer(reader) is False
    assert stage.call(reader, lambda: reader.client.counter("n").value) == 1
    assert sent(stage) == before
    assert stage.call(writer, lambda: writer.client.reset_once("job")) is True
    assert offer(reader) is True


@fails_with(reverted(Reads._advance, "elif trip.membership != self._membership:", "elif False:"))
def test_a_node_that_is_cut_off_does_not_answer_from_its_old_table():
    """The others go on within its lease, because it holds no lock on the name."""
    stage = KeepStage(stable=True)
    reader, candidate = stage.program(3), stage.program(1)
    assert leader_at(stage, reader) is None
    stage.cluster.partition({1, 2}, {3})
    stage.cluster[1].core.reform("a test")
    stage.call(candidate, candidate.client.election("e").campaign)
    replica = stage.locks.lockers[3].replica
    assert replica.may_reply
    assert stage.cluster[3].clock() < replica.lease.deadline
    assert isinstance(leader_at(stage, reader), dlm.NoQuorum)


@fails_with(reverted(Core.confirm_view, "ring.delivered < ring.aru or ", ""))
def test_a_member_that_has_received_a_grant_but_not_delivered_it_shows_it():
    stage = KeepStage(stable=True)
    reader, engine = stage.program(3), stage.cluster[3].core.engine
    assert leader_at(stage, reader) is None
    with pytest.MonkeyPatch.context() as patch:
        hold_back_deliveries(patch, engine)
        _, term = leads(stage, 1)
        assert engine.ring.delivered < engine.ring.aru
        call = stage.begin(reader, reader.client.election("e").leader)
        stage.cluster.advance(LEASE_S / 20)
    assert stage.result(call) is not None
    assert call.result.term == term.fence


def hold_back_deliveries(patch, engine):
    """Let a node behave as if it had used up the messages of its turn."""
    deliver = delivery.deliver
    patch.setattr(delivery, "deliver", lambda e, *args, **more: e is engine or deliver(e, *args, **more))


@fails_with(reverted(observer_requests._look, "table.applied <= replica.replay_log.stable and ", ""))
def test_a_term_that_only_one_node_knows_is_not_shown():
    stage = KeepStage()
    reader, candidate = stage.program(1), stage.program(1)
    assert leader_at(stage, reader) is None
    stage.cluster[1].send(b"so that node 1 holds the idle token")
    stage.cluster.advance(LEASE_S / 4)
    stage.mute(1)
    campaign = stage.begin(candidate, candidate.client.election("e").campaign)
    stage.until(lambda: stage.locks.lockers[1].table.find(b"\0e/leader"))
    call = stage.begin(reader, reader.client.election("e").leader)
    stage.cluster.advance(LEASE_S / 20)
    assert not campaign.ended()
    assert not call.ended()
    stage.cluster.network.drop = None
    assert stage.result(call).term == stage.result(campaign).fence


def test_a_term_waits_for_a_member_that_lags():
    """Even a lockspace that answers on delivery must not tell a leader whom a member cannot show."""
    stage = KeepStage(stable=False)
    candidate = stage.program(1)
    stage.cluster.network.drop = lambda source, target, frame: target == 3 and frame[TYPE_AT] in MESSAGE_FRAMES
    campaign = stage.begin(candidate, candidate.client.election("e").campaign)
    stage.cluster.advance(LEASE_S / 20)
    assert not campaign.ended()
    stage.cluster.network.drop = None
    assert stage.result(campaign).valid


@fails_with(reverted(Reads._advance, "(read.shows_holders and", "(False and"))
def test_a_read_expires_the_parked_term_of_a_crashed_host():
    stage = KeepStage(stable=True)
    reader, (_, term) = stage.program(2), leads(stage, 1, keep=True)
    stage.crash(1)
    stage.cluster.advance(2 * LEASE_S)
    assert (leader_at(stage, reader).term, leader_at(stage, reader).node) == (term.fence, 1)
    stage.cluster.advance(2 * KEEP_S)
    assert leader_at(stage, reader) is None


def test_the_node_of_a_leader_follows_a_term_that_moves():
    stage = KeepStage(stable=True)
    reader, leader = stage.program(3), stage.program(1, remote=True)
    term = stage.call(leader, leader.client.election("e", keep=True).campaign)
    leader.reset(goes_to=2)
    stage.until(lambda: term.held._session.channel.welcome["node"]["id"] == 2)
    found = leader_at(stage, reader)
    assert (found.term, found.node) == (term.fence, 2)


def test_a_private_name_is_fetched_from_its_master():
    stage = KeepStage()
    reader, writer = stage.program(2), stage.program(1)
    held = stage.call(writer, lambda: writer.client.acquire("n/counter"))
    stage.call(writer, lambda: held.convert("EX", value=b"7"))
    assert stage.call(reader, lambda: reader.client.counter("n").value) == 7
