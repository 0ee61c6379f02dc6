"""The nodes' records across stops, crashes and reconnects. Bare members make claims at simulated nodes."""

from __future__ import annotations

import msgpack
import pytest

from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SESSION
from tests.lab.ring.simulator.options import quiet
from tests.lab.ring.simulator.plugin import Plugin
from tests.mutation import fails_with, reverted
from vsync.core.core import Core
from vsync.replicas.importing import place_of
from vsync.ring.state_record import StateRecord
from vsync.service import Credentials
from vsync.services.groups.epochs import END_OF_RING, Epoch, Epochs, _Record, has_write
from vsync.services.groups.restarts import HOLD_US
from vsync.services.groups.stream import Stream
from vsync.types.views import FILE_IDS, REPLICA_DATA

EMPTY, PROBE = (0, 0, 0), (0, 0, 1)
HOLD_S = HOLD_US / 1e6
WRITES, RESUME, OUTCOME = 0, 6, 10  #: kinds of the messages of the library of 0.6.0


def encode(*fields):
    return msgpack.packb(fields)


def writes(epoch, *data):
    return encode(WRITES, epoch, bytes(16), 1, 0, data)


class World(Plugin):
    def __init__(self, nodes=3):
        self.members = {}
        self.cluster = SimCluster(options=quiet(1, nodes), plugins=[self]).__enter__()
        self.wait_for_ring(*self.cluster.nodes)

    def push(self, node, session, service, kind, data):
        self.members[session].pushes.append((kind, data))

    def wait_for_ring(self, *numbers):
        nodes = [self.cluster[number] for number in numbers]
        self.cluster.run_until(lambda: all(node.view and node.view.nodes == numbers for node in nodes), 30)
        self.cluster.advance(0.1)

    def stop(self, *numbers):
        for number in numbers:
            self.cluster[number].leave()
        self.cluster.run_until(lambda: not any(self.cluster[number].up for number in numbers), 30)
        self.cluster.advance(0.5)

    def start(self, *numbers):
        for number in numbers:
            self.cluster[number].start()
        self.wait_for_ring(*(node.id for node in self.cluster.nodes.values() if node.up and not node.paused))

    def name(self, number):
        return self.cluster[number].config.name(number)


class Member:
    def __init__(self, world, node, pid=7, reconnects=True, remote=False):
        self.cluster, self.node, self.session = world.cluster, world.cluster[node], 100 + len(world.members)
        self.pushes = []
        world.members[self.session] = self
        self.node.admit(
            self.session, Credentials(pid, 0, 0, "replica", last_heard=self.node.clock if remote else None)
        )
        self.ask("view", "join", data=REPLICA_DATA)
        if reconnects:
            self.post("reconnects")
        self.post("report", data=b"")

    def post(self, verb, **args):
        self.node.request(self.session, 0, "group", verb, {"group": "g", **args})

    def ask(self, kind, verb, **args):
        self.pushes.clear()
        self.post(verb, **args)
        self.cluster.run_until(lambda: kind in dict(self.pushes), 5)
        return dict(self.pushes)[kind]

    def claim(self, epoch=EMPTY, force=False, data=b""):
        answer = self.ask("claim", "claim", ring=str(self.node.view.id), epoch=epoch, force=force, data=data)
        self.cluster.advance(0.05)
        return answer

    def write(self, epoch, *data):
        push = self.ask("messages", "sends", batch=msgpack.packb([writes(epoch, *data)]), order="safe")
        return list(place_of(push["seq"])[:3])

    def end(self, code=""):
        if code:
            self.node.interrupted(self.session, code)
        self.node.close_session(self.session)
        self.cluster.advance(0.1)


def test_after_a_graceful_stop_of_all_a_majority_knows_that_no_state_lives():
    world = World()
    Member(world, 3, reconnects=False).claim()
    world.stop(3)
    world.stop(1, 2)
    world.start(1, 2)
    assert Member(world, 1).claim()["accepted"]


@pytest.mark.parametrize("nodes", [(1,), (1, 2, 3)])
def test_a_restart_of_all_nodes_keeps_the_place_and_the_last_write(nodes):
    world = World(len(nodes))
    member = Member(world, 1)
    epoch = member.claim()["epoch"]
    place = member.write(epoch, b"w")
    member.write(epoch)  # a read
    world.stop(*nodes)
    world.start(*nodes)
    answer = Member(world, nodes[-1], pid=8).claim()
    assert (answer["accepted"], answer["last_write"], answer["returning"]) == (False, place, [world.name(1)])
    back = Member(world, 1)
    assert back.claim(PROBE, force=True)["epoch"] == epoch
    answer = back.claim(epoch)
    assert (answer["accepted"], answer["returning"]) == (True, [])


@pytest.mark.parametrize(("end", "field"), [("leave", "returning"), ("crash", "absent")])
def test_a_joiner_begins_empty_only_when_the_held_place_has_expired(end, field):
    world = World()
    Member(world, 1).claim()
    getattr(world.cluster[1], end)()
    world.wait_for_ring(2, 3)
    joiner = Member(world, 2)
    assert joiner.claim()[field] == [world.name(1)]
    world.start(1)
    assert not joiner.claim()["accepted"]
    world.cluster.advance(HOLD_S)
    assert joiner.claim()["accepted"]


def test_a_held_place_does_not_expire_without_a_quorum():
    world = World()
    Member(world, 1).claim()
    world.stop(1, 2, 3)
    world.start(1)
    world.cluster.advance(2 * HOLD_S)
    world.start(2)
    assert not Member(world, 2).claim()["accepted"]


@pytest.mark.parametrize("with_older_node", [False, True])
def test_a_session_that_the_stop_closes_keeps_its_place(with_older_node):
    world = World()
    world.stop(3)
    world.cluster[3].former = with_older_node
    world.start(3)
    member = Member(world, 1)
    epoch = member.claim()["epoch"]
    member.end("stopped")
    world.stop(1)
    assert not Member(world, 2).claim()["accepted"]
    assert Member(world, 3).claim(epoch)["accepted"]


@pytest.mark.parametrize(("code", "begins_empty"), [("", True), ("disconnected", False)])
def test_a_place_is_held_after_a_broken_connection_but_not_after_a_close(code, begins_empty):
    world = World()
    member = Member(world, 1)
    member.claim()
    member.end(code)
    assert Member(world, 2).claim()["accepted"] == begins_empty


END_KEEPERS = """for each in self.records.values(): each.keepers = {key for key in each.keepers if key[0] != node}
    self._tidy()"""


@fails_with(reverted(Epochs.farewell, "self._farewells[node] = set(staying)", END_KEEPERS))
def test_a_joiner_does_not_begin_empty_beside_a_member_whose_node_is_stopping():
    world = World()
    member = Member(world, 1, reconnects=False)
    epoch = member.claim()["epoch"]
    member.node.recorder.may_leave = lambda: False
    member.node.leave()
    member.write(epoch, b"while another service waits")
    member.node.core.groups.restarts.part()
    world.cluster.advance(0.5)
    assert member.node.up
    assert not Member(world, 2).claim()["accepted"]


@fails_with(reverted(Stream.stop, "in undelivered:", "in ():"))
def test_a_stopping_node_stores_a_write_that_it_has_received_but_not_delivered():
    world = World()
    world.stop(3)
    member = Member(world, 2)
    place = member.write(member.claim()["epoch"], b"w")
    world.cluster[2].crash()
    world.stop(1)
    world.start(1, 3)
    assert Member(world, 3).claim()["last_write"] == place


@fails_with(reverted(Core.restore_replicas, "if is_current", "if True"))
def test_stored_records_do_not_count_after_a_later_ring():
    world = World(1)
    Member(world, 1).claim()
    world.stop(1)
    node = world.cluster[1]
    outdated = node.replicas
    world.start(1)
    ring = node.view.id
    node.crash()
    node.replicas = outdated
    node.start()
    assert not node.core.groups.stored.records
    world.wait_for_ring(1)
    assert Member(world, 1).claim()["last_write"] == [*ring, END_OF_RING]


def survivor_is_believed(second_crash_is_due):
    """Nodes 1 and 2 crash in turn, and meet each other before they meet node 3."""
    world = World()
    cluster, survivor = world.cluster, Member(world, 3)
    epoch = survivor.claim()["epoch"]
    cluster[1].crash()
    cluster.run_until(lambda: second_crash_is_due(cluster[2]), 30)
    cluster[2].crash()
    world.wait_for_ring(3)
    cluster[3].pause()
    world.start(1, 2)
    cluster[3].resume()
    world.wait_for_ring(1, 2, 3)
    return survivor.claim(epoch)["accepted"]


def test_a_survivor_is_believed_about_a_ring_in_which_it_took_part():
    assert survivor_is_believed(lambda node: node.view.nodes == (2, 3))


def test_a_survivor_is_believed_after_a_ring_that_was_never_installed():
    assert survivor_is_believed(lambda node: StateRecord.decode(node.disk).pending_views)


def test_a_survivor_is_not_believed_about_a_ring_that_it_has_missed():
    world = World()
    cluster, survivor = world.cluster, Member(world, 3)
    epoch = survivor.claim()["epoch"]
    cluster[3].pause()
    world.wait_for_ring(1, 2)
    missed = cluster[1].view.id
    cluster[1].crash()
    cluster[2].crash()
    world.start(1, 2)
    cluster[3].resume()
    world.wait_for_ring(1, 2, 3)
    answer = survivor.claim(epoch)
    assert (answer["accepted"], answer["last_write"]) == (False, [*missed, END_OF_RING])


def test_the_nodes_recognize_the_writes_of_the_library():
    epoch = (1 << 40, 2, 3 << 16)
    verdict = encode(OUTCOME, epoch, 1, [], True, "", 0)
    others = [writes(epoch), writes((1, 2, 3), b"w"), encode(RESUME, "round")]
    others.append(encode(OUTCOME, epoch, 1, [0], False, "a report", 0))
    assert not has_write(msgpack.packb(others), epoch)
    for write in (writes(epoch, b""), writes(epoch, b"\x90"), writes(epoch, bytes(9000)), verdict):
        assert has_write(msgpack.packb([*others, write]), epoch)
    assert has_write(b"\xc1", epoch)
    raised = encode(OUTCOME, epoch, 1, [0], True, "ValueError", 0)
    assert has_write(msgpack.packb([raised]), epoch, counts_success=False)
    assert not has_write(msgpack.packb([verdict]), epoch, counts_success=False)


def test_a_large_write_of_a_previous_epoch_is_not_the_last_write():
    """No copy applies it, and its writer cannot send it again if the node is stopping."""
    world = World()
    member = Member(world, 1)
    previous = member.claim()["epoch"]
    world.stop(3)
    epoch = member.claim(previous)["epoch"]
    member.write(previous, bytes(50_000))
    answer = member.claim(PROBE, force=True)
    assert answer["last_write"] == answer["last_change"] == epoch != previous


def test_the_claim_that_began_an_epoch_is_reported_until_the_first_write():
    world = World()
    epoch = Member(world, 1).claim(data=b"first")["epoch"]
    world.stop(1, 2, 3)
    world.start(1, 2, 3)
    back = Member(world, 1)
    assert back.claim(PROBE, force=True)["began_with"] == b"first"
    back.write(back.claim(epoch, data=b"second")["epoch"], b"w")
    assert back.claim(PROBE, force=True)["began_with"] == b""


@pytest.mark.parametrize("others", [0, 1])
def test_a_stopped_node_is_not_awaited_for_a_replica_that_has_moved(others):
    world = World()
    first = Member(world, 1, remote=True)
    first.claim()
    for _ in range(others):
        Member(world, 1)
    first.end("stopped")
    world.stop(1)
    moved = Member(world, 2, remote=True)
    moved.claim(PROBE, force=True, data=msgpack.packb([(1, first.session)]))
    moved.end()
    assert Member(world, 3).claim()["accepted"] == (not others)


@pytest.mark.parametrize("reconnects", [True, False])
def test_an_empty_claim_is_refused_only_while_a_place_is_held(reconnects):
    world = World(1)
    killed = Member(world, 1, remote=True)
    killed.claim()
    killed.end("disconnected")
    joiner = Member(world, 1, pid=8, reconnects=reconnects)
    answer = joiner.claim()
    assert (answer["accepted"], answer["returning"]) == (False, [world.name(1)])
    world.cluster.advance(HOLD_S + 1)
    assert joiner.claim()["accepted"]


def test_a_remote_replica_sees_its_last_write_before_a_stop_ends_its_session():
    world = World()
    member, delivered = Member(world, 1, remote=True), []
    batch = msgpack.packb([writes(member.claim()["epoch"], b"w")])
    world.lets_leave = lambda _: delivered.extend(kind for kind, _ in member.pushes) or True
    member.post("sends", batch=batch, order="safe")
    member.node.leave()
    member.post("sends", batch=batch, order="safe")
    world.cluster.run_until(lambda: not member.node.up, 5)
    assert delivered.count("messages") == [kind for kind, _ in member.pushes].count("messages") == 1


def changes_after_a_restart(applied_at):
    """All nodes get a write as their ring ends. Return whether it counts with two of them back, and with all."""
    world = World()
    member = Member(world, 1)
    epoch = member.claim()["epoch"]
    *ring, position = member.write(epoch, b"w")
    world.cluster.advance(0.1)
    for number, node in world.cluster.nodes.items():
        only_at = None if number == applied_at else {1, 2, 3} - {number}
        batch = msgpack.packb([writes(epoch, b"last")])
        node.core.groups.stream.epochs.sent("g", batch, tuple(ring), position + 1, only_at)
    world.stop(1, 2, 3)
    world.start(1, 2)
    member = Member(world, 1)
    answers = [member.claim(PROBE, force=True)]
    world.start(3)
    answers.append(member.claim(PROBE, force=True))
    assert member.claim(epoch)["last_change"][2] > position  # the claimant may have had it in its tail
    return [answer["last_change"][2] > position for answer in answers]


def test_a_write_that_no_node_delivered_in_a_regular_view_is_no_change():
    assert changes_after_a_restart(applied_at=None) == [True, False]


@fails_with(reverted(_Record.merge_history, "max(", "min("))
def test_a_write_that_one_node_delivered_in_a_regular_view_is_a_change():
    assert changes_after_a_restart(applied_at=3) == [True, True]


@fails_with(reverted(Epochs.claim, "record.changed = place", "record.changed = record.last_write"))
def test_every_accepted_claim_counts_as_a_write():
    """It may bring a verdict, or writes from the claimant's tail that no node of this ring has received."""
    world = World()
    member = Member(world, 1)
    epoch = member.claim()["epoch"]
    world.stop(3)
    answer = member.claim(epoch, data=b"mark")
    assert answer["last_write"] == answer["last_change"] == answer["epoch"] != epoch
    assert answer["began_with"] == b"mark"


def claim_that_only_its_node_delivers(world):
    """Node 1 accepts a claim just after node 2 has left, and then stops. Return the epochs before and after."""
    member = Member(world, 1)
    epoch = member.claim(data=b"first")["epoch"]
    world.stop(3)
    world.cluster[2].leave()
    late = member.claim(epoch, data=b"late")
    assert late["accepted"]
    world.stop(1)
    return epoch, late["epoch"]


def probe(world, node):
    answer = Member(world, node).claim(PROBE, force=True)
    return [answer[key] for key in ("epoch", "last_write", "last_change", "last_claim", "began_with")]


def test_a_claim_that_the_next_primary_ring_has_not_heard_of_is_no_write():
    world = World()
    epoch, _ = claim_that_only_its_node_delivers(world)
    world.start(2, 3)
    without_the_node = probe(world, 2)
    world.start(1)
    assert probe(world, 1) == without_the_node == [epoch, epoch, epoch, epoch, b"first"]


def test_such_a_claim_begins_an_epoch_if_its_node_is_in_the_next_primary_ring():
    world = World()
    _, late = claim_that_only_its_node_delivers(world)
    world.start(1, 2)
    assert probe(world, 2) == [late, late, late, late, b"late"]


@fails_with(reverted(_Record.is_void_claim, "self.epoch.position > 0 and ", ""))
def test_a_claim_is_not_void_if_its_ring_is_forgotten_or_a_write_has_followed():
    claim, write = Epoch(6, 1, 3), Epoch(6, 1, 4)
    assert _Record(Epoch(5, 1, 9)).is_void_claim(claim, last_write=claim)
    assert not _Record(Epoch(6, 1, 0)).is_void_claim(claim, last_write=claim)
    assert not _Record(Epoch(5, 1, 9)).is_void_claim(claim, last_write=write)
    assert not _Record(claim).is_void_claim(claim, last_write=claim)


FILE = FILE_IDS[7]


def saved_member(world, node):
    """Let a member with a snapshot file write and leave. Return the place of its write."""
    member = Member(world, node, reconnects=False)
    member.post("saves", file=FILE, newest=True)
    place = member.write(member.claim()["epoch"], b"w")
    member.post("leave")
    member.end()
    return place


@fails_with(reverted(Epochs._adopt_files, "if key[0] not in elsewhere", "if False"))
def test_the_place_of_a_file_outlives_a_node_that_is_removed():
    world = World()
    place = saved_member(world, 3)
    world.stop(3)
    world.cluster[1].request(SESSION, 0, "nodes", "remove", {"node": 3})
    world.cluster.advance(3)
    answer = Member(world, 2).claim()
    assert (answer["accepted"], answer["last_write"], answer["returning"]) == (False, place, [world.name(1)])


def test_a_node_holds_a_limited_number_of_files(monkeypatch):
    monkeypatch.setattr("vsync.services.groups.restarts.MAX_FILES", 1)
    world, codes = World(1), []
    world.reply = lambda node, session, rid, ok, data: codes.append(None if ok else data["code"])
    saved_member(world, 1)
    member = Member(world, 1)
    for file in (7, FILE + 1, FILE):
        member.node.request(member.session, 1, "group", "saves", {"group": "g", "file": file})
    assert codes == ["invalid", "too_many", None]
