"""Large frames travel in pieces that fit the path."""

from contextlib import ExitStack, closing
from random import Random

import pytest

from tests.vsync.transport.connections import until
from tests.vsync.transport.networks import KEY, configuration, receive, settle
from tests.vsync.transport.ports import free_ports
from vsync.errors import FrameError
from vsync.helpers.clock import boot_us
from vsync.transport import udp
from vsync.transport.address import is_lost
from vsync.transport.config import TransportConfig
from vsync.transport.udp_encryption import CHANNEL_AT
from vsync.transport.udp_pieces import MAX_BYTES, MAX_INCOMPLETE, Reassembler, split
from vsync.types.views import Member
from vsync.wire.frames import FrameType, cluster_tag, encode_header

MTU = 1280


def frame_of(kind, size):
    return (encode_header(kind, cluster_tag("test"), Member(1, 1)) + Random(size).randbytes(size))[:size]


LARGE = frame_of(FrameType.COMMIT, 5000)


@pytest.fixture
def start():
    ports = free_ports(2)
    with ExitStack() as opened:

        def start(node, key=KEY, host="127.0.0.1", incarnation=1):
            options = TransportConfig("udp", key, mtu=MTU)
            transport = udp.UdpTransport(configuration(node, ports, host), options, incarnation)
            return opened.enter_context(closing(transport))

        yield start


def sizes_sent(transport):
    """Return a list that gets the size of each datagram from now on."""
    sizes, put = [], transport._put
    transport._put = lambda node, link, wire: sizes.append(len(wire)) or put(node, link, wire)
    return sizes


def introduce(a, b):
    """Continue until b accepts the frames of a."""
    settle(a, b)
    until(lambda: a.send((2,), frame_of(FrameType.JOIN, 30)) or b.counters["frames_received"], a, b)
    b.receive()


@pytest.mark.parametrize("key", [KEY, None], ids=["key", "no_key"])
@pytest.mark.parametrize(("host", "ip_headers"), [("127.0.0.1", 28), ("[::1]", 48)])
def test_no_datagram_exceeds_the_mtu(start, key, host, ip_headers):
    if is_lost(f"{host}:1"):
        pytest.skip("this host has no IPv6")
    a, b = start(1, key, host), start(2, key, host)
    introduce(a, b)
    sizes, full = sizes_sent(a), a.packet_bytes + udp.ENCAPSULATION
    for kind in (FrameType.DATA, FrameType.COMMIT):
        for size in (full, full + 1, 70_000):
            a.send((2,), frame_of(kind, size))
            assert receive(b, 1) == [frame_of(kind, size)]
    assert max(sizes) + ip_headers <= MTU
    assert a.counters["frames_split"] == 4


def test_pieces_follow_a_path_whose_mtu_shrinks(start, monkeypatch):
    a, b = start(1), start(2)
    introduce(a, b)
    monkeypatch.setattr(udp, "largest_datagram", lambda *_: 600)
    a._probe_sizes(boot_us())
    sizes = sizes_sent(a)
    a.send((2,), LARGE)
    assert receive(b, 1) == [LARGE]
    assert max(sizes) == 600


@pytest.mark.parametrize("kind", [FrameType.DATA, FrameType.TOKEN])
def test_every_datagram_says_that_its_sender_takes_pieces(start, kind):
    assert start(1)._wrap(2, frame_of(kind, 30))[CHANNEL_AT] & 0x80


def test_before_the_challenge_only_the_pieces_of_a_node_list_pass(start):
    a, b, node_list = start(1), start(2), frame_of(FrameType.NODE_LIST, 5000)
    for frame in (LARGE, node_list):
        a.send_once(2, b.me.addresses[0], frame)
    assert receive(b, 1) == [node_list]
    assert b.counters["frames_unproven"] == 1


def test_pieces_may_be_reordered_and_repeated_and_those_of_two_processes_do_not_mix():
    reassembler, frames = Reassembler(), {b"old": LARGE, b"new": LARGE[::-1]}
    pieces = [(process, piece) for process, frame in frames.items() for piece in split(frame, 1, 500)]
    Random(1).shuffle(pieces)
    results = [(process, reassembler.add(process, piece)) for process, piece in pieces[:5] + pieces]
    assert sorted(each for each in results if each[1]) == sorted(frames.items())
    assert reassembler.stored_bytes == 0


def test_incomplete_frames_take_limited_memory_and_block_no_other():
    reassembler = Reassembler()
    for number in range(20):
        assert not any(reassembler.add(b"", piece) for piece in split(bytes(MAX_BYTES), number, 9000)[1:])
        assert reassembler.stored_bytes <= MAX_INCOMPLETE * MAX_BYTES
    assert [reassembler.add(b"", piece) for piece in split(LARGE, 20, 3000)] == [None, LARGE]


@pytest.mark.parametrize(
    "piece",
    [b"VLp", b"VLp" + bytes(13), split(LARGE, 1, 500)[5], split(LARGE, 1, 3000)[1] + bytes(MAX_BYTES)],
    ids=["short", "count_of_zero", "other_count", "too_large"],
)
def test_a_bad_piece_is_refused(piece):
    reassembler = Reassembler()
    reassembler.add(b"", split(LARGE, 1, 3000)[0])
    with pytest.raises(FrameError):
        reassembler.add(b"", piece)
