"""Packets and the token travel in one datagram."""

from __future__ import annotations

import socket
from contextlib import closing

import pytest

from tests.vsync.transport.connections import until
from tests.vsync.transport.networks import network, receive, settle
from tests.vsync.transport.ports import free_ports
from vsync.transport.bundles import MAX_BYTES, MAX_FRAMES, by_receiver, encode_bundle
from vsync.types.views import Member
from vsync.wire.frames import FrameType, cluster_tag, encode_header

DATA, TOKEN, JOIN, COMMIT = (encode_header(FrameType(n), cluster_tag("test"), Member(1, 1)) for n in range(1, 5))
VISIT = [((2,), TOKEN), ((2,), DATA + b"1"), ((2,), DATA + b"2")]


@pytest.fixture(params=["zmq", "udp"])
def pair(request):
    ports = free_ports(2)
    with closing(network(request.param, 1, ports)) as a, closing(network(request.param, 2, ports)) as b:
        settle(a, b)
        yield a, b


def test_a_visit_leaves_as_one_bundle(pair):
    a, b = pair
    a.send_together(VISIT)
    assert receive(b, 3) == [DATA + b"1", DATA + b"2", TOKEN]
    assert a.counters["bundles_sent"] == 1


def test_a_bad_bundle_is_counted_and_dropped(pair):
    a, b = pair
    bad = [b"VB", encode_bundle([DATA])[:-1], encode_bundle([1]), encode_bundle([b""] * (MAX_FRAMES + 1))]
    for frame in (*bad, JOIN):
        a.send((2,), frame)
    assert receive(b, 1) == [JOIN]
    assert b.counters["link_frames_bad"] == len(bad)


def test_a_bundle_from_before_a_restart_is_dropped():
    ports = free_ports(2)
    with closing(network("udp key", 1, ports)) as a, socket.socket(type=socket.SOCK_DGRAM) as sender:
        recorded = a._wrap(2, encode_bundle([DATA, TOKEN]))
        with closing(network("udp key", 2, ports)) as b:
            sender.sendto(recorded, ("127.0.0.1", ports[1]))
            until(lambda: b.counters["frames_unproven"], b)
            assert b.counters["frames_received"] == 0


def test_the_token_comes_last_and_its_receiver_first():
    found = by_receiver([((3,), TOKEN), ((1, 3), DATA + b"1"), ((1, 3), DATA + b"2")], 1000)
    assert list(found.items()) == [(3, [DATA + b"1", DATA + b"2", TOKEN]), (1, [DATA + b"1", DATA + b"2"])]


def test_only_few_small_frames_of_a_working_ring_are_bundled():
    assert by_receiver(VISIT, 60) is None
    for more in ([DATA + bytes(MAX_BYTES)], [JOIN], [COMMIT], [DATA] * MAX_FRAMES):
        assert by_receiver(VISIT + [((2,), frame) for frame in more], 1 << 20) is None
