"""What the fuzzer has found, and faults of the same kinds. These tests do not need atheris."""

from __future__ import annotations

import pickle
from dataclasses import replace

import pytest
from msgpack import packb, unpackb

from dlm.table.copies.surviving_state import StateSummary
from dlm.table.messages import TAG, Kind, decode, encode, key_of
from tests.fuzz import local_targets as local
from tests.fuzz import network_targets as network
from tests.fuzz import state_targets as states
from tests.fuzz.network_targets import RING
from tests.fuzz.traffic import MANAGING, PEERS, ROOT, SECOND, Cluster, story
from vsync.core.commit_entry import decode_payload
from vsync.errors import RecordingError
from vsync.ring import State
from vsync.ring.state_record import StateRecord
from vsync.services.states import StateService
from vsync.types.node_list import NodeList
from vsync.wire.frames import HEADER_SIZE, MAX_RING_SEQ, MAX_U64, FrameType


def changed(data, path, value):
    """Return the msgpack with another value at one place."""
    whole = inner = unpackb(data, strict_map_key=False)
    for at in path[:-1]:
        inner = inner[at]
    inner[path[-1]] = value
    return packb(whole)


FRAMES = {
    "token number that cannot grow": (FrameType.TOKEN, State.OPERATIONAL, [2], MAX_U64),
    "last ring number in a join": (FrameType.JOIN, State.GATHER, [1], MAX_RING_SEQ - 1),
    "last ring number in a commit token": (FrameType.COMMIT, State.GATHER, [0, 0], MAX_RING_SEQ),
    "false in a ring id": (FrameType.COMMIT, State.GATHER, [0, 1], False),
    "true as a member": (FrameType.COMMIT, State.GATHER, [2, 0, 0], True),
    "other members in the second lap": (FrameType.COMMIT, State.COMMIT, [2, 2, 0], 4),
    "other own entry in the second lap": (FrameType.COMMIT, State.COMMIT, [3, 1, 0], [77, 1]),
}


@pytest.mark.parametrize(("kind", "state", "path", "value"), FRAMES.values(), ids=FRAMES)
def test_an_impossible_frame_is_counted_and_the_ring_forms(kind, state, path, value):
    cluster = Cluster(locks=False)
    for node in 1, 2, 3:
        cluster.start(node)
    engine = cluster.cores[2].engine
    while [(to, frame[3], engine.state) for to, frame in cluster.under_way][:1] != [(2, kind, state)]:
        cluster.step()
    frame = cluster.under_way[0][1]
    cluster.receive(2, frame[:HEADER_SIZE] + changed(frame[HEADER_SIZE:], path, value))
    cluster.run(SECOND)
    assert engine.counters["rx_bad_frames"] == 1
    assert cluster.cores[2].view.nodes == (1, 2, 3)


MESSAGES = {
    "no body": (Kind.LOCK, ()),
    "no lockspace": (Kind.LOCK, (b"a", 1, 7, 5, 0, None)),
    "lockspace that is no text": (Kind.LOCK, (b"\xff\0a", 1, 7, 5, 0, None)),
    "unknown mode": (Kind.CONVERT, (b"\0a", 1, 1, 99, 0, None)),
    "a field more": (Kind.YIELD, (b"\0a", 1, 1)),
    "a field less": (Kind.CHECK, (1, 1, 1)),
    "wrong row": (Kind.GIVE_BACK, ((1,),)),
}


@pytest.mark.parametrize(("kind", "body"), MESSAGES.values(), ids=MESSAGES)
def test_a_malformed_lock_message_is_logged_and_dropped(tmp_path, kind, body):
    assert not network.Deliveries(tmp_path).take(encode(kind, RING, 1, body))


def test_valid_lock_messages_are_taken():
    more = encode(Kind.LOCK, RING, 1, (key_of("größe", b"\xff\0"), 1, 7, 5, 0, None)), encode(99, RING, 1, ())
    kinds = {decode(each).kind for each in (*network.ordered_messages(), *more) if each[0] == TAG}
    assert kinds == {*Kind, 99}
    assert not [event for event in story().cluster.events if "garbage" in event]


REQUESTS = {
    "addresses are a number": ("add", {"addresses": 1}),
    "id of 5000 digits": ("add", {"node": "9" * 5000}),
    "deep node": ("remove", {"node": "<deep>"}),
    "deep setting": ("configure", {"settings": {"timing.lease_ms": "<deep>"}}),
}


@pytest.mark.parametrize(("verb", "args"), REQUESTS.values(), ids=REQUESTS)
def test_an_odd_change_of_nodes_is_refused(verb, args):
    cluster = pickle.loads(story().prepared)
    cluster.request(1, "nodes", verb, local.Requests.enlarged(args), ROOT)
    assert [told.data["code"] for told in cluster.told] == ["invalid"]


@pytest.mark.parametrize("data", [b"\xc1", packb(1), changed(StateSummary(RING).encode(), [1], "x")])
def test_an_unreadable_summary_means_no_state(data):
    assert StateSummary.decode(data) == StateSummary()


@pytest.mark.parametrize("path", [[1, 1], [-2, 0, 1]], ids=["announcement", "digest"])
def test_a_number_in_a_commit_entry_does_not_become_that_many_bytes(path):
    assert decode_payload(changed(story().cluster.cores[1]._commit_entry(), path, 1000)) == (0, {})


@pytest.mark.parametrize("row", [1, ("x", (), ()), (1, (), [None]), (1, (), [(1, 1, "x")])])
def test_malformed_missed_messages_are_damage(tmp_path, row):
    with pytest.raises(ValueError, match="unknown form"):
        network.CatchUp(tmp_path).take(packb(row))


@pytest.mark.parametrize("wrong", [{"node": 0}, {"node": 1 << 32}, {"addresses": ()}])
def test_a_list_with_an_impossible_node_is_refused(wrong):
    with pytest.raises(ValueError, match="unknown form"):
        NodeList.unpack(NodeList.of_file([replace(PEERS[0], **wrong)]).packed)


@pytest.mark.parametrize(("path", "value"), [([3, 0], "x"), ([4], -1), ([0], 9)])
def test_a_malformed_state_record_is_refused(path, value):
    with pytest.raises(ValueError, match="unknown form"):
        StateRecord.decode(changed(StateRecord(1).encode(), path, value))


@pytest.mark.parametrize("target", [local.FlightRecordings, local.LockRecordings])
@pytest.mark.parametrize(("path", "value"), [([0], True), ([0], ["head", {}]), ([1, 1], "x"), ([2], [])])
def test_a_malformed_recording_with_right_checksums_is_refused(tmp_path, target, path, value):
    recordings = target(tmp_path)
    with pytest.raises(RecordingError):
        recordings.take(changed(recordings.seeds[0], path, value))


def test_a_recorded_message_that_cannot_be_run_is_reported(tmp_path):
    recordings = local.LockRecordings(tmp_path)
    assert recordings.take(recordings.seeds[0])
    assert not recordings.take(changed(recordings.seeds[0], [2], ["message", 1]))


def test_unreadable_messages_are_counted_in_the_status():
    cluster = pickle.loads(story().prepared)
    core = cluster.cores[1]
    for service in core.services:
        service.deliver(cluster.cores[2].me, core.stable, bytes([service.tag, 0xC1]), False, core.now)
    logged = [each for each in core.take_outputs() if "garbage" in getattr(each, "name", "")]
    assert core.status()["bad_messages"] == len(logged) > 0


def test_the_valid_inputs_reach_the_key_store(tmp_path):
    node_list = story().cluster.cores[1].node_list
    assert (node_list.is_managed, node_list.nodes) == (True, (1, 2, 3, 4))
    assert local.Requests(tmp_path).take(packb([[ROOT, *MANAGING[-1]]]))


def test_the_seeds_of_states_have_every_verb_and_message_and_each_is_taken(tmp_path):
    target = states.StateRequests(tmp_path)
    taken = {verb for verb, args in states.valid_requests() if target.take(packb([[ROOT, verb, args]]))}
    assert taken == set(StateService.verb_arguments)
    for kind in states.StateMessages, states.StateFrames, states.StateCatalogs:
        target = kind(tmp_path)
        assert all(map(target.take, target.seeds))
