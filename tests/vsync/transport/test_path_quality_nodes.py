"""Loss is told from an outage, and a narrow link from a lossy one."""

import socket

import pytest

from vsync.transport.address import is_lost
from vsync.transport.link_monitor import PeerLinks
from vsync.transport.path_quality import PROOF, REPAIRED, SAMPLES, URGENT_US, LossMeter, SizeProbe
from vsync.transport.udp_encryption import WINDOW, ReplayWindow
from vsync.transport.zmq_tcp import TcpConnection

SECOND = 1_000_000


def measured(*samples):
    meter = LossMeter()
    for sample in samples:
        meter.add(*sample)
    return meter.per_mille


def test_loss_counts_if_it_goes_on():
    assert measured(*[(10, 2)] * SAMPLES) == 200
    assert measured((10, 9), (10, 0), (10, 9)) == 0
    assert measured(*[(1000, 1)] * SAMPLES) == 0
    assert measured(*[(10, 2)] * SAMPLES, *[(0, 0)] * (SAMPLES - 2)) == 0


def test_an_outage_is_one_gap_and_a_late_datagram_is_none():
    window = ReplayWindow()
    for counter in (0, 1, 3, 2, 5, 500, 501):
        window.take(counter)
    assert window.take_sample() == (502, 2)
    assert window.take_sample() == (0, 0)
    for counter in range(502, WINDOW + 100):
        if counter != WINDOW:
            window.take(counter)
    assert window.take_sample() == (WINDOW + 100 - 502, 1)


def probed(probe, arrives, seconds):
    sent = []
    for second in seconds:
        for large in probe.due(second * SECOND):
            sent.append(large)
            if arrives(large):
                probe.answered(large, second * SECOND)
    return sent


def test_a_good_link_gets_a_large_probe_now_and_then():
    probe = SizeProbe()
    assert probed(probe, lambda large: True, range(25)).count(True) == 3
    assert not probe.small_only


def test_a_narrow_link_is_named_until_it_is_mended():
    probe = SizeProbe()
    probed(probe, lambda large: not large, range(PROOF + 1))
    assert probe.small_only
    probed(probe, lambda large: True, range(PROOF + 1, 15))
    assert not probe.small_only


def test_urgent_probes_find_a_narrow_link_in_a_few_rounds_and_then_end():
    probe, sent = SizeProbe(), []
    probed(probe, lambda large: True, range(2))
    for now in range(2 * SECOND, 3 * SECOND, 1000):
        if probe.urgent(now):
            sent.append(now - 2 * SECOND)
            probe.answered(False, now)
    assert probe.avoided
    assert sent == [each * URGENT_US for each in range(PROOF)]


def test_a_link_must_carry_more_large_probes_after_each_relapse():
    probe, seconds = SizeProbe(), iter(range(1000))
    for needed in (REPAIRED, 2 * REPAIRED, 4 * REPAIRED):
        while not probe.avoided:
            probed(probe, lambda large: not large, [next(seconds)])
        carried = 0
        while probe.avoided:
            carried += probed(probe, lambda large: True, [next(seconds)]).count(True)
        assert carried == needed


def test_a_link_that_carries_every_other_large_probe_stays_avoided():
    probe = SizeProbe()
    probed(probe, lambda large: not large, range(PROOF + 1))
    for second in range(10, 60, 2):
        probed(probe, lambda large: True, [second])
        probed(probe, lambda large: not large, [second + 1])
        assert probe.avoided


def test_an_avoided_link_is_used_only_without_a_better_one():
    links = PeerLinks(2, 0)
    for link, number in links.tick(0):
        links.pong(link, number, 1)
    links.avoid(0, True, 2)
    assert links.use == (1,)
    links.broke(1, 3)
    assert links.use == (0,)


def test_a_peer_that_answers_nothing_gets_no_large_probe():
    probe = SizeProbe()
    assert not any(probed(probe, lambda large: False, range(60)))
    assert not probe.small_only


@pytest.mark.parametrize(("family", "host"), [(socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::ffff:127.0.0.1")])
def test_the_kernel_counts_the_packets_of_a_connection(family, host):
    with socket.create_server(("127.0.0.1", 0)) as server, socket.socket(family) as own:
        own.connect((host, server.getsockname()[1]))
        tcp = TcpConnection(own.fileno(), (socket.AF_INET, server.getsockname()))
        stranger = TcpConnection(own.fileno(), (socket.AF_INET, ("127.0.0.1", 1)))
        own.sendall(b"x")
        assert stranger.take_sample() == (0, 0)
        assert tcp.take_sample() == (1, 0)
        assert own.getblocking()


def test_an_address_of_this_host_is_not_lost():
    assert not is_lost("127.0.0.1:1")
    assert not is_lost("*:1")
