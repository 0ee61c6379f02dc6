"""A direct path that is slower than TCP. Two nodes exchange their real messages under a virtual clock."""

import heapq
import itertools
import random
from collections import Counter
from types import SimpleNamespace

import pytest

from vsync.transport.direct import paths
from vsync.transport.link_monitor import PeerLinks
from vsync.types.views import Member
from vsync.wire.frames import FrameType, encode_header

MS, SECOND = 1000, 1_000_000
FAST, SLOW = 200, 40 * MS


class Node:
    """The TCP side and the UDP socket around one ``DirectPaths``. The delays are those of what it sends."""

    def __init__(self, world, me):
        self.world, self.me, self.other = world, me, 3 - me
        self.udp = self.tcp = FAST
        self.counters, self.pings = Counter(), 0
        self.direct = paths.DirectPaths(self, me, 1, False, 0, lambda: None, lambda: world.now)
        self.direct.ports.route = lambda link, target: (self, ())
        remote = SimpleNamespace(node=self.other, links=PeerLinks(1, 0), woken=True, recent=None)
        self.direct.update_peers({self.other: remote})
        self.direct.connected(self.other, 0, ())

    @property
    def peer(self):
        return self.world.nodes[self.other - 1]

    def sendto(self, datagram, address):
        def arrive():
            self.peer.direct.ports.readers[0] = SimpleNamespace(read=lambda *_: [datagram])
            self.peer.direct.receive({0}, [], False)

        self.world.after(self.udp, arrive)

    def send_control(self, node, frame):
        self.world.after(self.tcp, lambda: self.peer.direct.take_message(frame))

    def ask(self, node, link, number):
        self.pings += 1
        after = self.world.after
        after(self.tcp, lambda: after(self.peer.tcp, lambda: self.direct.take_pong(node, number)))


class World:
    def __init__(self):
        self.now, self.events, self.numbers = SECOND, [], itertools.count()
        self.scheduled_at = lambda arrival: arrival  # when a process reads what has arrived

    def after(self, delay, action):
        heapq.heappush(self.events, (self.scheduled_at(self.now + delay), next(self.numbers), action))

    def run(self, seconds, kind=FrameType.DATA):
        """Both nodes send a frame every 50 ms. Return the share of each that took the direct path."""
        direct, steps = [0, 0], round(20 * seconds)
        for _ in range(steps):
            end = self.now + 50 * MS
            for index, node in enumerate(self.nodes):
                frame = encode_header(kind, 1, Member(node.me, 1)) + b"%d" % self.now
                direct[index] += not node.direct.send([node.other], [frame])
            while self.events and self.events[0][0] <= end:
                self.now, _, action = heapq.heappop(self.events)
                action()
            self.now = end
        return [count / steps for count in direct]

    def delay(self, udp, tcp=FAST):
        for node in self.nodes:
            node.udp, node.tcp = udp, tcp


@pytest.fixture
def world(caplog):
    caplog.set_level("INFO")
    world = World()
    world.nodes = [Node(world, 1), Node(world, 2)]
    world.run(1)
    return world


@pytest.mark.parametrize("kind", [FrameType.DATA, FrameType.TOKEN])
@pytest.mark.parametrize(("delay", "seconds"), [(15 * MS, 6), (SLOW, 6), (300 * MS, 30)])
def test_a_slow_path_is_suspended_until_it_is_fast_again(world, caplog, kind, delay, seconds):
    world.delay(delay)
    world.run(seconds, kind)
    assert world.run(60, kind) == [0, 0]
    assert not world.nodes[0].direct.works(2, 0, world.now)
    assert caplog.text.count("direct_path_slow") == 2
    world.delay(FAST)
    world.run(5, kind)
    assert world.run(5, kind) == [1, 1]


def test_only_the_slow_direction_stays_suspended(world):
    world.nodes[0].udp = SLOW
    world.run(10)
    assert world.run(30) == [0, 1]


def test_a_delay_near_the_threshold_does_not_flap(world, caplog):
    world.delay(7 * MS)  # a suspension halves the round trip, because answers then take TCP
    world.run(60)
    assert caplog.text.count("direct_path_slow") == 2


def test_a_fast_path_costs_no_pings_and_a_suspended_one_few(world):
    world.run(10)
    assert world.nodes[0].pings == 0
    world.delay(SLOW)
    world.run(5)
    world.nodes[0].pings = 0
    world.run(20)
    assert world.nodes[0].pings == 10


@pytest.mark.parametrize(("udp", "tcp"), [(SLOW, SLOW), (SLOW, SLOW // 2), (SLOW, 101 * MS), (4 * MS, FAST)])
def test_a_path_that_is_not_much_slower_than_tcp_is_not_suspended(world, caplog, udp, tcp):
    world.delay(udp, tcp)
    world.run(30)
    assert "direct_path_slow" not in caplog.text


@pytest.mark.parametrize("pause", [33 * MS, 90 * MS, 5 * SECOND])
def test_a_host_that_stalls_does_not_suspend_the_path(world, caplog, pause):
    world.scheduled_at = lambda arrival: arrival + -arrival % pause
    world.run(60)
    assert "direct_path_slow" not in caplog.text


def test_a_busy_host_does_not_suspend_the_path(world, caplog, monkeypatch):
    monkeypatch.setattr("vsync.transport.direct.proof.LOSS_COST", 0)  # these delays also reorder datagrams
    chance = random.Random(1)
    world.scheduled_at = lambda arrival: arrival + round(chance.expovariate(1 / (15 * MS)))
    world.run(300)
    assert "direct_path_slow" not in caplog.text


def test_short_delays_do_not_add_up(world, caplog):
    for delay in [SLOW, FAST] * 10:
        world.delay(delay)
        world.run(1)
    assert "direct_path_slow" not in caplog.text
