"""Two zmq transports, whose datagrams a test records, drops or replays."""

import contextlib
import itertools
import random
import socket

import pytest

from tests.lab.ring.relay import TcpRelay
from tests.mutation import fails_with, reverted
from tests.vsync.transport.connections import closing, configuration, connected, turn, until
from tests.vsync.transport.networks import network, settle
from tests.vsync.transport.ports import free_ports
from tests.vsync.transport.seals import KEY, OTHER
from vsync.helpers.clock import boot_us
from vsync.transport.cluster_key import Keys
from vsync.transport.config import TransportConfig
from vsync.transport.direct import messages
from vsync.transport.direct.paths import DirectPaths
from vsync.transport.factory import open_transport
from vsync.transport.redundant import RedundantLinks
from vsync.transport.udp_encryption import AuthenticationFailed, Decryptor
from vsync.transport.zmq import ZmqTransport
from vsync.types.views import Member
from vsync.wire.frames import FrameType, cluster_tag, encode_header

TAG = cluster_tag("test")
HEADERS = {kind.name: encode_header(kind, TAG, Member(1, 1)) for kind in FrameType}
NUMBERS = itertools.count()


def frame_of(kind="DATA", size=0):
    return (HEADERS[kind] + b"%d." % next(NUMBERS)).ljust(size, b"\0")


class Tap:
    """Records the datagrams that a transport sends, and drops those for which ``drops`` is true."""

    def __init__(self, transport):
        self.datagrams, self.drops = [], lambda datagram: False
        self._put, transport._direct._put = transport._direct._put, self

    def __call__(self, path, datagram):
        self.datagrams.append(datagram)
        return self.drops(datagram) or self._put(path, datagram)


def opened(node, ports, key=KEY, **options):
    config = configuration(node, *((port,) for port in ports))
    return open_transport(config, TransportConfig("zmq", key, **options), 1)


def path_of(transport):
    return transport.status()["links"][0]["path"]


def takes_direct_path(sender, frame):
    before = sender.counters["frames_direct"]
    sender.send((3 - sender.me.node,), frame)
    return sender.counters["frames_direct"] > before


def wait_until_open(sender, *others):
    until(lambda: takes_direct_path(sender, frame_of()), sender, *others)


def arrives(receiver, frame):
    until(lambda: frame in receiver.receive())


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    """A busy machine must not close a path in the middle of a test."""
    monkeypatch.setattr("vsync.transport.link_monitor.Link.patience", 1_000_000)
    monkeypatch.setattr("vsync.transport.direct.paths.RETRY_US", 0)


@pytest.fixture
def ports():
    return free_ports(2)


@pytest.fixture
def pair(request, ports):
    a, b = (opened(node, ports, getattr(request, "param", KEY)) for node in (1, 2))
    with closing(a, b):
        wait_until_open(a, b)
        wait_until_open(b, a)
        yield a, b


@pytest.mark.parametrize("pair", [KEY, None], indirect=True, ids=["key", "no key"])
def test_only_small_frames_of_a_working_ring_take_the_direct_path(pair):
    a, b = pair
    direct = set()
    for kind in HEADERS:
        if takes_direct_path(a, frame := frame_of(kind)):
            direct.add(kind)
        arrives(b, frame)
    assert direct == {"DATA", "TOKEN", "HOLD_CANCEL", "RECEIPT", "FORWARD", "REPORT", "STATE"}
    assert path_of(a) == "direct"
    tap = Tap(a)
    assert takes_direct_path(a, frame_of(size=a._direct.room))
    assert not takes_direct_path(a, frame_of(size=a._direct.room + 1))
    assert 1200 < max(map(len, tap.datagrams)) <= 1232


@pytest.mark.parametrize("how", ["zmq key", "udp key"])
def test_the_fast_path_delivers_and_counts_what_the_general_path_does(how):
    def run(is_fast):
        chance, ports = random.Random(7), free_ports(2)
        a, b = network(how, 1, ports), network(how, 2, ports)
        with closing(a, b):
            settle(a, b)
            if how == "zmq key":
                wait_until_open(a, b)
                until(lambda: b.counters["frames_received"] == a.counters["frames_sent"], a, b)
            if not is_fast and how == "zmq key":
                a._direct.send = lambda to, frames: list(to)
            elif not is_fast:
                a.send = RedundantLinks.send.__get__(a)
                a._send_bundled = RedundantLinks._send_bundled.__get__(a)
            before, batches = dict(a.counters), []
            for _ in range(100):
                kinds = chance.sample(["DATA", "TOKEN", "RECEIPT", "FORWARD", "HOLD_CANCEL"], chance.randint(1, 3))
                outgoing = [((2, 9), HEADERS[kind] + chance.randbytes(chance.randint(8, 300))) for kind in kinds]
                a.send_together(outgoing)
                batch = []
                until(lambda got=batch, sent=kinds: got.extend(b.receive()) or len(got) >= len(sent))
                batches.append(sorted(batch))
            names = "frames_sent", "frames_dropped", "bytes_sent", "bundles_sent"
            return batches, [a.counters[name] - before[name] for name in names]

    assert run(is_fast=True) == run(is_fast=False)


@pytest.mark.long
def test_a_path_that_is_blocked_in_one_direction_falls_back_and_returns(pair):
    a, b = pair
    tap = Tap(a)
    tap.drops = lambda datagram: True
    until(lambda: not takes_direct_path(a, frame_of()), a, b)
    frame = frame_of()
    assert not takes_direct_path(a, frame)
    arrives(b, frame)
    assert path_of(a) == "tcp"
    b._direct._paths[1].proof.reset()
    wait_until_open(b, a)
    tap.drops = lambda datagram: False
    until(lambda: path_of(a) == "direct", a, b)


def test_a_repeated_token_takes_tcp_and_the_path_is_probed(pair):
    a, b = pair
    until(lambda: a._direct._paths[2].proof.open_until > boot_us() + 1_000_000, a, b)  # no probe is pending
    tap, token = Tap(a), frame_of("TOKEN")
    tap.drops = lambda datagram: len(datagram) < 1000
    a.send_together([((2,), token), ((2,), frame_of())])
    assert not takes_direct_path(a, token)
    arrives(b, token)
    assert len(tap.datagrams[-1]) == 1232


def test_a_token_does_not_overtake_large_packets(pair, monkeypatch):
    a, b = pair
    now = boot_us()
    with monkeypatch.context() as stopped:
        for transport in pair:
            stopped.setattr(transport._direct, "_clock", lambda: now)
        before, packet = a.counters["frames_direct"], frame_of(size=60_000)
        a.send_together([((2,), frame_of("TOKEN")), ((2,), packet)])
        assert a.counters["frames_direct"] == before
        assert not takes_direct_path(a, frame_of("TOKEN"))
        arrives(b, packet)
        assert not takes_direct_path(b, frame_of("TOKEN")), "the next member may still wait for the packet"
    wait_until_open(a, b)


@pytest.mark.long
def test_a_lossy_path_is_suspended(pair, caplog):
    caplog.set_level("INFO")
    a, b = pair
    tap = Tap(a)
    tap.drops = lambda datagram: len(datagram) < 1000 and len(tap.datagrams) % 10 == 0
    until(lambda: a.send((2,), frame_of()) or "direct_path_lossy" in caplog.text, a, b)
    assert path_of(a) == "tcp"
    assert not takes_direct_path(a, frame_of())


def test_a_path_whose_probes_lose_against_real_pings_is_suspended(pair, monkeypatch):
    def suspended():
        proof.doubt()
        a.send((2,), frame_of())
        if held and pongs:
            pongs.clear()
            tap._put(a._direct._paths[2], held.pop())
        return proof.races.is_slow

    monkeypatch.setattr("vsync.transport.direct.proof.LAG_US", 1)
    monkeypatch.setattr("vsync.transport.direct.proof.FACTOR", 1)
    monkeypatch.setattr("vsync.transport.direct.proof.LOSS_COST", 0)
    a, b = pair
    tap, proof, held, pongs = Tap(a), a._direct._paths[2].proof, [], []
    proof.races.wants_ping, ponged = True, proof.races.ponged
    proof.races.ponged = lambda *times: pongs.append(ponged(*times))
    tap.drops = lambda datagram: len(datagram) > 1000 and not held.append(datagram)  # until its ping is answered
    until(suspended, a, b)
    assert path_of(a) == "tcp"
    frame = frame_of()
    assert not takes_direct_path(a, frame)
    arrives(b, frame)


def test_a_knock_that_comes_before_the_connection_back_is_answered_later(ports, monkeypatch):
    monkeypatch.setattr(DirectPaths, "fire", lambda self, now: None)  # no second knock
    with closing(b := opened(2, ports)):
        with socket.socket(type=socket.SOCK_DGRAM) as early:
            early.sendto(messages.encode_knock(TAG, 1), ("127.0.0.1", ports[1]))
        until(lambda: b._direct._paths[1].has_knocked, b)
        with closing(a := opened(1, ports)):
            Tap(a).drops = lambda datagram: datagram == messages.encode_knock(TAG, 1)
            until(lambda: path_of(a) == "direct", a, b)


def test_a_path_that_drops_large_datagrams_never_opens(ports):
    a, b = opened(1, ports), opened(2, ports)
    with closing(a, b):
        tap = Tap(a)
        tap.drops = lambda datagram: len(datagram) > 1000
        until(lambda: takes_direct_path(a, frame_of()) or sum(map(tap.drops, tap.datagrams)) >= 2, a, b)
        assert a.counters["frames_direct"] == 0


@pytest.mark.long
def test_a_port_that_is_taken_only_closes_the_path(ports, caplog):
    with socket.socket(type=socket.SOCK_DGRAM) as other:
        other.bind(("127.0.0.1", ports[0]))
        a, b = opened(1, ports), opened(2, ports)
        with closing(a, b):
            until(lambda: connected(a) and connected(b), a, b)
            assert (path_of(a), path_of(b)) == ("tcp", "tcp")
            assert "direct_path_unavailable" in caplog.text
            a.send((2,), frame := frame_of())
            arrives(b, frame)
            changes = []
            a.pollables_changed = lambda: changes.append(len(a.pollables))
            other.close()
            wait_until_open(a, b)
            assert changes == [3]


def test_a_node_that_listens_at_a_wildcard_has_a_direct_path(ports):
    a, b = opened(1, ports, listen=(f"*:{ports[0]}",)), opened(2, ports, listen=(f"0.0.0.0:{ports[1]}",))
    with closing(a, b):
        wait_until_open(a, b)
        wait_until_open(b, a)


def test_a_relay_for_tcp_is_not_bypassed(ports):
    with contextlib.closing(TcpRelay(ports[1])) as relay:
        a, b = opened(1, [ports[0], relay.port]), opened(2, ports)
        with closing(a, b):
            until(lambda: connected(a), a, b)
            wait_until_open(b, a)
            assert not takes_direct_path(a, frame_of())


def test_the_path_follows_the_link_in_use():
    def paths_of_a():
        a.send((2,), frame_of())
        return [row["path"] for row in a.status()["links"]]

    ports = free_ports(2)
    a, b = (network("zmq key links", node, ports) for node in (1, 2))
    with closing(a, b):
        until(lambda: paths_of_a() == ["direct", "tcp", "tcp"], a, b)
        until(lambda: connected(a, 3), a, b)
        Tap(a).drops = lambda datagram: len(datagram) < 1000
        until(lambda: takes_direct_path(a, frame_of()), a, b)
        a.send((2,), lost := frame_of())
        a._peers[2].links.avoid(0, True, boot_us())
        a._moved(a._peers[2])
        arrives(b, lost)  # repeated over the new link
        until(lambda: [row["path"] for row in a.status()["links"]] == ["tcp", "direct", "tcp"], a, b)


class TestRecordedDatagrams:
    @pytest.fixture
    def recorded(self, pair):
        """A datagram from node 1 that has not reached node 2, and its frame."""
        tap = Tap(pair[0])
        tap.drops = lambda datagram: len(datagram) < 1000
        frame = frame_of()
        assert takes_direct_path(pair[0], frame)
        tap.drops = lambda datagram: False
        return tap.datagrams[0], frame

    @staticmethod
    def replay(datagram, port, receiver):
        """Return the frames that the receiver has passed on once it has read the datagram."""
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            sender.sendto(datagram, ("127.0.0.1", port))
        return [frame for _ in range(20) for frame in turn(receiver, milliseconds=1)[0]]

    def test_one_is_accepted_once_and_only_unchanged(self, pair, ports, recorded):
        b, (datagram, frame) = pair[1], recorded
        assert frame not in self.replay(datagram[:-1] + bytes([datagram[-1] ^ 1]), ports[1], b)
        assert frame in self.replay(datagram, ports[1], b)
        assert frame not in self.replay(datagram, ports[1], b)
        assert (b.counters["auth_failures"], b.counters["frames_duplicate"]) == (1, 1)

    def test_the_cluster_key_does_not_decrypt_one(self, recorded):
        assert recorded[1] not in recorded[0]
        with pytest.raises(AuthenticationFailed):
            Decryptor(KEY, 2, frozenset({1})).open(recorded[0])

    def test_one_is_refused_after_a_restart_of_its_receiver(self, pair, ports, recorded):
        a, b = pair
        b.close()
        until(lambda: not connected(a), a)
        with closing(b := opened(2, ports)):
            wait_until_open(a, b)
            assert recorded[1] not in self.replay(recorded[0], ports[1], b)

    @fails_with(reverted(ZmqTransport._use_keys, "self._direct.close_sessions()", "pass"))
    def test_one_is_refused_after_a_change_of_the_key(self, pair, ports, recorded):
        a, b = pair
        b.change_keys(Keys(OTHER), force=True)
        assert recorded[1] not in self.replay(recorded[0], ports[1], b)
        a.change_keys(Keys(OTHER), force=True)
        wait_until_open(a, b)
        wait_until_open(b, a)

    def test_one_is_refused_after_its_sender_was_removed(self, pair, ports, recorded):
        pair[1].update_peers([pair[1].me])
        assert recorded[1] not in self.replay(recorded[0], ports[1], pair[1])

    def test_noise_and_forged_knocks_do_not_close_the_path(self, pair, ports, recorded):
        chance, b = random.Random(1), pair[1]
        knocks = [messages.encode_knock(TAG, node) for node in (1, 2, 9)]
        with socket.socket(type=socket.SOCK_DGRAM) as sender:
            for size in range(60):
                for noise in (chance.randbytes(size), recorded[0][:size], chance.choice(knocks)):
                    sender.sendto(noise, ("127.0.0.1", ports[1]))
                turn(b, milliseconds=0)
        until(lambda: b.counters["auth_failures"] >= 45, b)  # the prefixes that name the session
        assert recorded[1] in self.replay(recorded[0], ports[1], b)


def test_bad_messages_are_counted_and_dropped(pair):
    a, b = pair
    offer = messages.encode_offer(TAG, messages.Offer(1, 5, bytes(32)))
    of_a_stranger = messages.encode_answer(TAG, messages.Answer(9, 1, 1, 0))
    bad = [
        offer[:-1],
        offer + b"\0",
        messages.encode_offer(TAG + 1, messages.Offer(1, 5, bytes(32))),
        of_a_stranger,
    ]
    for frame in bad:
        a.send_control(2, frame)
    until(lambda: b.counters["link_frames_bad"] == len(bad), b)
    assert path_of(b) == "direct"
