"""A node starts with a lower incarnation than the others remember, as its clock was ahead at an earlier start."""

from __future__ import annotations

from contextlib import closing

import pytest

import dlm
import vsync
from dlm.node.service import DlmService
from tests.live.cores import Cores
from tests.timers import timers
from tests.waiting import until
from vsync.core.core import NEW_INCARNATIONS, Core, StoreIncarnation
from vsync.core.flight_recorder import Recorder, Recording
from vsync.helpers.clock import wall_us
from vsync.ring.outputs import LogEvent, Send
from vsync.runtime.storage.state_directory import StateDirectory
from vsync.testing.local_cluster import free_ports
from vsync.testing.replay import rerun
from vsync.transport.cluster_key import ClusterKey
from vsync.transport.config import TRANSPORTS, TransportConfig
from vsync.types.views import ClusterConfig, Member, Peer
from vsync.wire.frames import MAX_U64, FrameType
from vsync.wire.membership_frames import Join, encode_join

pytestmark = pytest.mark.long

EX = 5
SETTLE = 5_000_000
DAY = 86_400_000_000


class Restarts(Cores):
    """Three cores that can be cut off and replaced."""

    def __init__(self):
        self.apart, self.outputs = set(), []
        super().__init__(3)

    def restart(self, node, incarnation, recorder=None):
        config = self[node].config
        self.cores[node] = Core(config, incarnation, [DlmService(config)], None, 100, recorder)
        self[node].start(self.now)
        self.open(node, 1)

    def cut(self, *nodes):
        self.apart = set(nodes)
        self.run(SETTLE)

    def tell(self, node, incarnation, failed=True):
        """Node 1 names this incarnation in a JOIN."""
        engine, known = self[1].engine, frozenset({Member(node, incarnation)})
        join = Join(engine.info, engine.ring_seq, known | {engine.me}, known if failed else frozenset(), False)
        self[node].receive(encode_join(engine.headers[FrameType.JOIN], join), self.now)
        self.run(0)

    def logged(self, name):
        return sorted(node for node, out in self.outputs if isinstance(out, LogEvent) and out.name == name)

    def whole(self):
        members = tuple(core.me for core in self.cores.values())
        return all(core.view.primary and core.view.members == members for core in self.cores.values())

    def _output(self, node, output):
        self.outputs.append((node, output))
        if isinstance(output, Send):
            output = Send(tuple(to for to in output.to if (to in self.apart) == (node in self.apart)), output.frame)
        super()._output(node, output)


@pytest.mark.parametrize("node", [1, 3])
@pytest.mark.parametrize("missed", [False, True])
def test_a_node_takes_a_higher_incarnation_and_says_so(node, missed):
    cores = Restarts()
    if missed:
        cores.cut(node)
    cores.restart(node, 7)
    cores.cut()
    assert cores.whole()
    assert cores.logged("incarnation_raised") == [node]
    assert not cores[node].status()["ring"]["refused"]


@pytest.mark.parametrize("nodes", [[3], [2, 3]])
def test_groups_and_waiting_requests_outlast_the_change(nodes):
    cores = Restarts()
    cores.cut(*nodes)
    for node in nodes:
        cores.restart(node, 7)
    cores.run(SETTLE)
    assert list(cores[3].view.nodes) == nodes
    for node in cores.cores:
        cores.call(node, "group", "join", group="g")
    rid = cores.post(3, "dlm", "lock", h=1, name=b"n", mode=EX)
    cores.cut()
    assert cores.whole()
    assert cores.logged("incarnation_raised") == nodes
    assert "fence" in cores.answers[3, 1, rid].data
    assert all([p["node"] for p in core.groups.status()["g"]] == [1, 2, 3] for core in cores.cores.values())


def test_two_processes_with_one_id_do_not_fight():
    """They take turns at one address."""
    cores = Restarts()
    first = cores[3]
    cores.restart(3, 7)
    second = cores[3]
    for core in (second, first, second, first, second):
        cores.cores[3] = core
        cores.run(2 * SETTLE)
        assert cores.whole() == (core is second)
        assert cores[1].view.primary
    assert cores.logged("incarnation_raised") == cores.logged("incarnation_too_low") == [3]
    stored = [out.incarnation for _, out in cores.outputs if isinstance(out, StoreIncarnation)]
    assert stored[-1] > second.me.incarnation, "the next start of the first one"


def test_a_process_outbids_others_a_few_times_only():
    cores = Restarts()
    cores.cut(3)
    cores.restart(3, 7)
    for _ in range(10):
        cores.tell(3, cores[3].me.incarnation + 1)
    assert cores.logged("incarnation_raised") == [3] * NEW_INCARNATIONS
    assert cores.logged("incarnation_too_low") == [3]


@pytest.mark.parametrize(("incarnation", "failed"), [(2000, False), (MAX_U64, True)])
def test_neither_a_live_member_nor_the_highest_number_is_outbid(incarnation, failed):
    cores = Restarts()
    cores.cut(3)
    cores.restart(3, 7)
    cores.tell(3, incarnation, failed)
    assert cores[3].me.incarnation == 7


def test_the_flight_recording_replays_after_the_change():
    cores, recorder = Restarts(), Recorder(1 << 24)
    cores.restart(3, 7, recorder)
    cores.run(SETTLE)
    assert cores.whole()
    assert rerun(Recording.read(b"".join(recorder.take().chunks()), "test"), "test").me == cores[3].me


@pytest.mark.live
@pytest.mark.parametrize("kind", TRANSPORTS)
@pytest.mark.parametrize("own_process", [False, True])
def test_a_real_node_joins_after_its_clock_was_ahead(kind, own_process, tmp_path, monkeypatch):
    peers = tuple(Peer(node, f"n{node}", (f"127.0.0.1:{port}",)) for node, port in enumerate(free_ports(3), 1))
    transport, ahead = TransportConfig(kind, key=ClusterKey(bytes(range(32)))), wall_us() + DAY

    def node(number, **more):
        config = ClusterConfig("test", number, peers, timers(keep=0))
        return vsync.Node(config=config, transport=transport, **more)

    def primary_with(count):
        view = first.status()["view"]
        return view and view["primary"] and len(view["members"]) == count

    with node(1) as first, node(2):
        with monkeypatch.context() as patch:
            patch.setattr("vsync.runtime.storage.state_directory.wall_us", lambda: ahead)
            with node(3):
                until(lambda: primary_with(3), "the first view")
        until(lambda: primary_with(2), "a view without the node")
        again = node(3, process=True, state_dir=tmp_path) if own_process else node(3)
        with again, dlm.Client(again) as locks:
            locks.acquire("x", timeout=30).release()
            taken = again.status()["node"]["incarnation"]
    assert taken > ahead
    if own_process:
        with closing(StateDirectory(tmp_path, "test", 3)) as directory:
            assert directory.incarnation > taken
