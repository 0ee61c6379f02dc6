"""Which join ports a node probes, and when."""

from types import SimpleNamespace

import pytest

from vsync.cluster.management import lookout
from vsync.cluster.management.lookout import CALM_S, CONFIRM_S, Lookout
from vsync.cluster.management.own_node import Standing
from vsync.types.node_list import NodeList, Peer

NODES = tuple(range(1, 17))
NODE_LIST = NodeList.of_file(tuple(Peer(node, f"n{node}", (f"192.0.2.{node}:7410",), 1) for node in NODES))


class Scene:
    """The lookout of node 1 under a virtual clock, without its thread."""

    def __init__(self):
        self.now, self.view, self.present, self.closed_ports = 0.0, "first", NODES, set()
        self.probed, self.added_since = [], ()
        self.answers = {}  # to ``standing``, by the node at whose address they are given
        self.lookout = Lookout(self, self, SimpleNamespace(stored=True))

    async def ask(self, peers, verb):
        return {peer: self.answers[peer.node] for peer in peers}

    def standing(self):
        return Standing(self.view, True, "", self.present, NODE_LIST, True, False, added_since=self.added_since)

    def sight_all(self, peers, stored):
        others = [peer for peer in peers if peer.node != 1]
        self.probed += [peer.node for peer in others]
        return {peer: "closed" if peer.node in self.closed_ports else "same" for peer in others}

    def look(self, after):
        """Make one round after this time. Return the time until the next one."""
        self.now += after
        return max(CONFIRM_S, self.lookout._look())

    def reported(self):
        return {row["node"]: row["seen"] for row in self.lookout.rows(self.view)}


@pytest.fixture
def scene(monkeypatch):
    scene = Scene()
    monkeypatch.setattr(lookout, "sight_all", scene.sight_all)
    monkeypatch.setattr(lookout, "time", SimpleNamespace(monotonic=lambda: scene.now))
    scene.look(0)
    scene.probed.clear()
    return scene


def test_a_view_change_causes_no_handshakes_between_members(scene):
    """A key rotation has three view changes in a row. The handshakes starved the ring, and cost locks."""
    for scene.view in "second", "third", "fourth":
        scene.look(CONFIRM_S)
    assert scene.probed == []


def test_a_node_is_probed_as_soon_as_it_is_absent(scene):
    scene.view, scene.present, scene.closed_ports = "second", NODES[:-1], {16}
    scene.look(scene.look(CONFIRM_S))
    assert scene.probed == [16, 16]
    assert scene.reported() == dict.fromkeys(NODES[1:-1], "same") | {16: "closed"}


def test_a_node_that_is_known_only_from_a_newer_list_is_probed(scene):
    """Otherwise ``vsync check`` on a node that was away would advise waiting for the result forever."""
    scene.added_since, scene.closed_ports = (Peer(17, "n17", ("192.0.2.17:7410",), 1),), {17}
    scene.look(scene.look(CONFIRM_S))
    assert scene.reported().get(17) == "closed"


@pytest.mark.parametrize("has_view_changes", [False, True])
def test_each_member_is_still_probed_regularly(scene, has_view_changes):
    pause = CONFIRM_S
    while scene.now < 10 * CALM_S:
        scene.view = str(scene.now) if has_view_changes else scene.view
        pause = scene.look(CONFIRM_S if has_view_changes else pause)
    assert all(6 <= scene.probed.count(node) <= 15 for node in NODES[1:])


def test_the_closed_port_of_a_member_is_reported(scene):
    scene.closed_ports, pause = {7}, CONFIRM_S
    while scene.now < 2 * CALM_S:
        pause = scene.look(pause)
    assert scene.reported()[7] == "closed"


def test_only_the_absent_node_itself_can_report_a_second_primary_view(scene):
    """Containers on different hosts have the same inner address, at which each one reaches itself."""
    scene.view, scene.present = "second", NODES[:-4]
    scene.answers = {
        13: {"node": 1, "primary": True},
        14: {"node": 2, "primary": True},
        15: {"node": 15, "primary": True},
        16: {"node": 16, "primary": False},
    }
    scene.look(scene.look(CONFIRM_S))
    assert [scene.reported()[node] for node in scene.answers] == ["other_node", "other_node", "primary", "same"]
