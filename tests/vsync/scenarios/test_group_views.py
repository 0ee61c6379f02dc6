"""What members of a group read when the ring changes: the client library at production cores, in the simulator."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.lab.ring.groups.sessions import SessionsPlugin
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.options import quiet
from vsync import Message, Part, View
from vsync.client.membership import Membership
from vsync.client.watch import Watching
from vsync.ipc.reply import Reply
from vsync.types.views import QuorumConfig


class World(SessionsPlugin):
    """Nodes in one ring."""

    def __init__(self, nodes=3, **quorum):
        super().__init__(100)
        options = replace(quiet(0, nodes), quorum=QuorumConfig(**quorum))
        self.cluster = SimCluster(options=options, plugins=[self]).__enter__()
        self.cluster.settle()

    def join(self, node):
        session = self.connect(self.cluster[node])
        member = session.groups.new_group(Membership, "g")
        session.request("group", *session.groups.join(member, b"%d" % node, None), Reply().settle)
        return member

    def members(self):
        joined = [self.join(node) for node in (1, 2, 3)]
        self.cluster.advance(0.5)
        for member in joined:
            read(member)
        return joined

    def divide(self, *parts):
        self.cluster.partition(*parts)
        self.cluster.advance(4)

    def heal(self):
        self.cluster.heal()
        self.cluster.settle()
        self.cluster.advance(0.5)


@pytest.fixture
def world():
    return World()


def read(member):
    return list(iter(lambda: member._take(0), None))


def story(events):
    """Views as ``[members +joined -left]``, with ``~`` if transitional and ``!`` if not primary."""

    def nodes(sign, processes):
        return sign + "".join(str(process.node) for process in processes) if processes else ""

    return [
        event.data.decode() if isinstance(event, Message) else
        f"{'~' * event.transitional}{'!' * (not event.primary)}"
        f"[{nodes('', event.members)}{nodes(' +', event.joined)}{nodes(' -', event.left)}]"
        for event in events
    ]  # fmt: skip


def send_safely(member, data):
    reply = Reply()
    member._channel.request("group", "send", member._send_args(data, "safe"), reply.settle)
    return reply


@pytest.mark.parametrize("after_ms", [0, 2, 20, 500])
def test_b1_a_safe_send_of_a_node_that_is_cut_off_is_not_confirmed(world, after_ms):
    a, _, c = world.members()
    world.cluster.partition({1, 2}, {3})
    world.cluster.advance(after_ms / 1000)
    reply = send_safely(c, b"commit")
    world.cluster.advance(4)
    assert reply.error.code == "not_safe"
    seen = story(read(c))
    assert seen.index("~![3 -12]") < seen.index("commit")
    assert story(read(a)) == ["~[12 -3]", "[12]"]


def test_a_safe_send_is_confirmed_where_the_quorum_stays_or_the_sender_knows_that_it_has_none(world):
    a, b, c = world.members()
    world.cluster.partition({1, 2}, {3})
    first = send_safely(a, b"majority")
    world.cluster.advance(4)
    read(c)
    second = send_safely(c, b"minority")
    world.cluster.advance(1)
    assert (first.settled, first.error, second.settled, second.error) == (True, None, True, None)
    assert "majority" in story(read(b))


def test_b2_a_member_whose_node_has_paused_sees_the_others_leave_and_join(world):
    a, _, c = world.members()
    watcher = world.connect(world.cluster[3])
    watch, request = watcher.groups.watch(Watching, "g")
    watcher.request("group", *request, Reply().settle)
    world.cluster[3].pause()
    world.cluster.advance(4)
    a._send_buffer.put(b"missed", "agreed")
    world.cluster.advance(0.5)
    world.cluster[3].resume()
    world.heal()
    seen = story(read(c))
    assert (seen[0], seen[-1]) == ("~![3 -12]", "[123 +12]")
    assert "missed" not in seen
    assert story(read(watch))[1:] == seen


def test_b3_a_merge_gives_one_view_that_names_the_parts(world):
    members = world.members()
    world.divide({1, 2}, {3})
    before = [read(member)[-1] for member in members]
    world.cluster.heal()
    for number in range(400):
        members[number % 3]._send_buffer.put(b"%d" % number, "agreed")
        world.cluster.advance(0.005)
    world.heal()
    streams = [read(member) for member in members]
    assert [[line for line in story(events) if "[" in line] for events in streams] == [
        ["~[12]", "[123 +3]"], ["~[12]", "[123 +3]"], ["~![3]", "[123 +12]"],
    ]  # fmt: skip
    views = [member.view for member in members]
    assert len({(view.id, view.members, view.parts) for view in views}) == 1
    assert views[0].parts == (
        Part(before[0].members, before[0].ring, True),
        Part(before[2].members, before[2].ring, False),
    )
    after = [events[events.index(view) + 1 :] for events, view in zip(streams, views, strict=True)]
    assert after[0] == after[1] == after[2] != []


@pytest.mark.parametrize("after_ms", [0, 5, 50, 300, 1000])
def test_b3_a_program_that_joins_just_after_its_nodes_start_is_no_founder(world, after_ms):
    world.members()
    world.cluster.crash(3)
    world.cluster.advance(3)
    world.cluster.restart(3)
    world.cluster.advance(after_ms / 1000)
    late = world.join(3)
    world.heal()
    assert {len(view.members) for view in read(late) if isinstance(view, View) and view.primary} == {3}


def test_a_node_that_stops_in_order_first_gives_the_others_what_was_sent(world):
    a, _, c = world.members()
    c._send_buffer.put(bytes(1 << 20), "agreed")
    world.cluster[3].leave()
    world.cluster.advance(3)
    first, *views = read(a)
    assert (len(first.data), story(views)) == (1 << 20, ["~[12 -3]", "[12]"])


@pytest.mark.parametrize("away_s", [0, 4])
@pytest.mark.parametrize(
    ("nodes", "quorum"),
    [(3, {}), (2, {"auto_tie_breaker": True}), (2, {"policy": "two_node"}), (3, {"policy": "last_man_standing"})],
    ids=str,
)
def test_members_that_keep_the_quorum_are_primary_while_another_node_restarts(nodes, quorum, away_s):
    world = World(nodes, **quorum)
    member = world.join(1)
    world.cluster.advance(0.5)
    world.cluster.crash(2)
    world.cluster.advance(away_s)
    world.cluster.restart(2)
    world.heal()
    assert {(view.transitional, view.primary) for view in read(member)} == {(False, True), (True, True)}
