"""The token rests while its holder numbers forwarded messages, and rotates whenever something needs that."""

from collections import Counter
from dataclasses import replace

import pytest

from tests.lab.ring.mutants import RESTING
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from tests.lab.ring.simulator.network import Network
from tests.lab.ring.simulator.options import quiet
from tests.lab.ring.simulator.run import run
from tests.mutation import fails_with, reverted
from vsync.ring.engine import Engine
from vsync.ring.ordering import delivery, forwarding, short_way
from vsync.wire.frames import (
    FORWARDED,
    FrameType,
    Packet,
    Receipt,
    encode_data,
    encode_forward,
    encode_receipt,
    pack_forwarded,
)

HOLD_S = 0.18
PROMPTLY_S = HOLD_S / 3


class Ring:
    """A simulated ring whose token has just come to rest. ``lose`` drops frames by type, sender and receiver."""

    def __init__(self, nodes=3):
        self.cluster = SimCluster(options=quiet(1, nodes))
        self.sent = Counter()
        self.lose = lambda kind, source, target: False
        self.cluster.network.drop = self._drop
        self.cluster.__enter__()
        self.cluster.settle()
        self.cluster.advance(1)
        self.await_rest()

    def _drop(self, source, target, frame):
        kind = FrameType(frame[3]).name
        self.sent[kind] += 1
        return self.lose(kind, source, target)

    def engine(self, node):
        return self.cluster[node].core.engine

    def holder(self):
        running = (node for node in self.cluster.nodes.values() if node.up)
        return next((node.id for node in running if node.core.engine.ring.held is not None), None)

    def await_rest(self):
        self.cluster.run_until(lambda: self.holder() is None, 1)
        self.cluster.run_until(lambda: self.holder() is not None, 1)
        self.author, self.third, *_ = [node for node in self.cluster.nodes if node != self.holder()] * 2
        self.sent.clear()

    def forward(self, node, data):
        self.cluster[node].send(data, forward=True)

    def await_everywhere(self, *messages, within=PROMPTLY_S):
        def have_all():
            running = (node for node in self.cluster.nodes.values() if node.up)
            return all(tuple(data for _, data in node.delivered[-len(messages) :]) == messages for node in running)

        self.cluster.run_until(have_all, within)

    def lose_first(self, *which):
        left = [which]
        self.lose = lambda *frame: frame in left and bool(left.pop())


@pytest.mark.parametrize("nodes", [2, 3, 9])
def test_a_forwarded_message_needs_no_token_hop(nodes):
    ring = Ring(nodes)
    ring.forward(ring.author, b"x")
    ring.await_everywhere(b"x")
    assert (ring.sent["FORWARD"], ring.sent["DATA"], ring.sent["TOKEN"]) == (1, nodes - 1, 0)
    assert {node.delivered[-1][0] for node in ring.cluster} == {ring.author}


def test_the_packet_is_the_receipt_of_the_holder_and_the_others_send_theirs_unasked():
    ring = Ring(5)
    ring.cluster[ring.author].recorder.number = 2  # the next message wants receipts
    ring.forward(ring.author, b"x")
    window = ring.engine(ring.author).ring
    ring.cluster.run_until(lambda: window.received_by_all > window.stable, PROMPTLY_S)
    assert (ring.sent["RECEIPT"], ring.sent["TOKEN"]) == (3, 0)


@pytest.mark.parametrize("lost", ["FORWARD", "DATA for the author", "DATA for the third", "RECEIPT"])
def test_a_lost_frame_makes_the_token_rotate(lost):
    ring = Ring()
    holder, author, third = ring.holder(), ring.author, ring.third
    frames = {
        "FORWARD": ("FORWARD", author, holder),
        "DATA for the author": ("DATA", holder, author),
        "DATA for the third": ("DATA", holder, third),
        "RECEIPT": ("RECEIPT", third, author),
    }
    ring.lose_first(*frames[lost])
    ring.cluster[author].recorder.number = 2  # the next message wants receipts
    ring.forward(author, b"x")
    window = ring.engine(author).ring
    before = window.aru
    ring.cluster.run_until(lambda: max(window.stable, window.received_by_all) > before, PROMPTLY_S)
    ring.await_everywhere(b"x")
    ring.await_rest()


@pytest.mark.parametrize("nodes", [3, 5])
def test_a_lost_packet_that_nobody_waits_for_is_noticed_soon(nodes):
    ring = Ring(nodes)
    ring.lose_first("DATA", ring.holder(), ring.third)
    ring.cluster[ring.author].recorder.number = 1  # the next message needs no receipts
    ring.forward(ring.author, b"x")
    ring.await_everywhere(b"x")


def keep_sending(ring, node, until, within):
    """Forward a message that needs no receipts every 8 ms, which is less than any member's patience."""
    end = ring.cluster.now + within
    while not until():
        assert ring.cluster.now < end
        ring.cluster[node].recorder.number += (1 - ring.cluster[node].recorder.number) % 3
        ring.forward(node, b"other")
        ring.cluster.advance(0.008)


def test_own_traffic_does_not_hide_a_lost_receipt():
    ring = Ring()
    ring.lose_first("RECEIPT", ring.third, ring.author)
    ring.cluster[ring.author].recorder.number = 2
    ring.forward(ring.author, b"x")
    window = ring.engine(ring.author).ring
    before = window.aru
    keep_sending(ring, ring.author, lambda: window.stable > before, PROMPTLY_S)


def test_traffic_does_not_prolong_the_rest_while_a_path_from_the_holder_is_broken():
    ring = Ring()
    holder = ring.holder()
    cut_off = ring.engine(holder).ring.predecessor.node
    ring.lose = lambda kind, source, target: (source, target) == (holder, cut_off)
    ring.forward(holder, b"first")
    ring.await_everywhere(b"first")
    ring.await_rest()
    count = len(ring.cluster[cut_off].delivered)
    keep_sending(ring, holder, lambda: len(ring.cluster[cut_off].delivered) > count, PROMPTLY_S)


def test_one_stall_does_not_make_members_patient_for_long():
    ring = Ring()
    holder, engine = ring.cluster[ring.holder()], ring.engine(ring.author)
    before = forwarding.patience(engine)
    holder.pause()
    ring.forward(ring.author, b"x")
    ring.cluster.advance(0.5)
    holder.resume()
    ring.await_everywhere(b"x")
    ring.await_rest()
    assert forwarding.patience(engine) <= forwarding.unwatched_rest(engine) < 2 * before


def test_a_packet_with_receipts_causes_no_early_rotation():
    ring = Ring()
    ring.cluster[ring.author].recorder.number = 2
    ring.forward(ring.author, b"x")
    ring.cluster.advance(PROMPTLY_S)
    assert ring.sent["TOKEN"] == 0


def test_a_request_for_the_token_counts_while_it_is_on_its_way_to_rest():
    ring = Ring(2)
    node = ring.cluster[ring.holder()]
    ring.cluster.run_until(lambda: ring.holder() is None, 1)
    node._do(node.core.engine.request_token)
    ring.sent.clear()
    ring.cluster.advance(PROMPTLY_S)
    assert ring.sent["TOKEN"] > 2


def test_an_impossible_receipt_does_not_keep_the_token_rotating():
    ring = Ring()
    sender = ring.engine(ring.third)
    frame = encode_receipt(sender.headers[FrameType.RECEIPT], Receipt(sender.ring.id, 10**9, 0))
    ring.cluster[ring.author].receive(ring.third, frame)
    ring.cluster.advance(HOLD_S)
    ring.sent.clear()
    ring.cluster.advance(HOLD_S)
    assert ring.sent["TOKEN"] <= 3


def test_messages_behind_a_lost_frame_keep_their_order():
    ring = Ring()
    ring.lose_first("FORWARD", ring.author, ring.holder())
    for data in (b"1", b"2"):
        ring.forward(ring.author, data)
        ring.cluster.advance(0.002)
    ring.cluster[ring.author].send(b"3")
    ring.forward(ring.author, b"4")
    ring.await_everywhere(b"1", b"2", b"3", b"4")


def test_a_member_that_cannot_reach_the_holder_takes_the_token_over():
    ring = Ring()
    ring.lose = lambda kind, source, target: kind == "FORWARD"
    author = ring.author
    for data in (b"1", b"2"):
        ring.forward(author, data)
        ring.await_everywhere(data)
    ring.await_rest()
    assert ring.holder() == author


def test_the_token_moves_to_the_only_author():
    ring = Ring()
    author = ring.author
    ring.cluster[author].send(b"", chat=2 * forwarding.CLAIM_AFTER, forward=True)
    ring.cluster.advance(1)
    ring.await_rest()
    assert ring.holder() == author


@pytest.mark.long
def test_the_token_comes_to_rest_under_load_from_all_members():
    ring = Ring()
    for node in ring.cluster:
        node.send(b"", chat=3_000, forward=True)
        ring.cluster.advance(0.001)
    ring.cluster[1].send(b"an ordinary message")
    ring.cluster.advance(0.1)
    ring.sent.clear()
    ring.cluster.advance(0.3)
    assert ring.sent["TOKEN"] < 0.1 * ring.sent["DATA"] / 2


def test_only_rotations_move_the_lease_basis_and_they_go_on_under_load():
    ring = Ring()
    core = ring.cluster[ring.holder()].core
    ages, bases = [], set()
    for number in range(100):
        ring.forward(ring.third if number % 2 else ring.author, b"x")
        ring.cluster.advance(0.01)
        ages.append(core.now - core.lease_basis)
        bases.add(core.lease_basis)
    assert max(ages) < 1.1 * HOLD_S * 1e6
    assert len(bases) <= 1 / HOLD_S + 2


def test_a_service_that_hurries_gets_its_rotations():
    ring = Ring()
    ring.cluster[ring.author].recorder.number = 2
    ring.forward(ring.author, b"x")
    ring.await_everywhere(b"x")
    node = ring.cluster[ring.third]
    node._do(lambda now: (node.core.hurry(), node.core.fire(now)))
    window = node.core.engine.ring
    ring.cluster.run_until(lambda: window.stable == window.aru, PROMPTLY_S)


def test_a_service_that_asks_late_hears_of_the_receipts_again():
    ring = Ring()
    node = ring.cluster[ring.author]
    ring.forward(ring.author, b"x")
    window = node.core.engine.ring
    ring.cluster.run_until(lambda: window.received_by_all > window.stable, PROMPTLY_S)
    reported = []
    node.recorder._on_stable = reported.append
    node._do(lambda now: (node.core.ask_receipts(), node.core.flush(now)))
    assert len(reported) == 1


def test_a_message_that_only_the_holder_has_delivered_is_sent_again_in_the_next_ring():
    ring = Ring()
    holder = ring.cluster[ring.holder()]
    ring.lose = lambda kind, source, target: source == holder.id
    ring.forward(ring.author, b"x")
    ring.cluster.run_until(lambda: holder.delivered[-1:] == [(ring.author, b"x")], PROMPTLY_S)
    holder.crash()
    ring.await_everywhere(b"x", within=5)


@pytest.mark.parametrize("body", [b"", b"\0\0\0\x02", pack_forwarded(77, 0, [b"x"]), pack_forwarded(2, 0, [])[:-1]])
def test_a_body_that_cannot_be_read_is_skipped_and_the_ring_goes_on(body):
    ring = Ring()
    holder, sender = ring.engine(ring.holder()), ring.engine(ring.author)
    frame = encode_forward(sender.headers[FrameType.FORWARD], sender.ring.id, FORWARDED, body)
    ring.cluster[ring.holder()].receive(ring.author, frame)
    assert holder.counters["rx_bad_frames"] == 1
    packet = Packet(sender.ring.aru + 1, holder.me.node, FORWARDED, body)
    ring.cluster[ring.author].receive(
        holder.me.node, encode_data(holder.headers[FrameType.DATA], holder.ring.id, packet)
    )
    ring.cluster.advance(0.001)
    assert sender.counters["rx_bad_frames"] == 1
    assert not any(node.delivered for node in ring.cluster)


@pytest.mark.long
def test_random_seeds_hit_the_holder_of_the_resting_token(monkeypatch):
    hits = Counter()

    def is_holder(node):
        ring = node.core.engine.ring if node.up else None
        return ring is not None and ring.held is not None and ring.forwarding and ring.forwarding.numbered

    def counted(name):
        real = getattr(SimNode, name)

        def fault(node, *args, **kwargs):
            hits[name] += bool(is_holder(node))
            real(node, *args, **kwargs)

        return fault

    def partition(network, *groups, nodes, real=Network.partition):
        hits["partition"] += any(map(is_holder, nodes.values()))
        real(network, *groups, nodes=nodes)

    for name in ("crash", "pause", "leave"):
        monkeypatch.setattr(SimNode, name, counted(name))
    monkeypatch.setattr(Network, "partition", partition)
    for seed in range(1, 60):
        links = replace(RESTING.links, loss=0.005)
        assert run(replace(RESTING, seed=seed, leave=1, forwarded=1.0, links=links)).violation is None
        if len(+hits) == 4:
            return
    pytest.fail(f"some faults never hit the holder: {hits}")


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_the_short_ways_do_what_the_general_ones_do(seed, monkeypatch):
    """The same seed must give the same frames, deliveries and times without ``flush`` and ``short_way``."""
    options = replace(RESTING, seed=seed, chaos=500_000)
    short = run(options)
    monkeypatch.setattr(Engine, "flush", Engine.fire)
    monkeypatch.setattr(short_way, "ENABLED", False)
    general = run(options)
    assert short.violation is None
    assert short.trace.hash == general.trace.hash


@fails_with(reverted(delivery._open, "messages, copies", "messages, 0"))
def test_a_message_keeps_its_position_when_the_copies_before_it_are_skipped():
    """A member that lacks the holder's packet skips nothing, and must give the second message the same position."""
    ring = Ring()
    holder, author = ring.cluster[ring.holder()], ring.cluster[ring.author]
    ring.lose = lambda kind, source, target: kind == "DATA" and source == holder.id
    ring.forward(author.id, b"1")
    ring.cluster.run_until(lambda: holder.delivered[-1:] == [(author.id, b"1")], PROMPTLY_S)
    ring.lose = lambda kind, source, target: kind == "FORWARD" or (kind == "DATA" and source == holder.id)
    ring.forward(author.id, b"2")
    ring.cluster.run_until(lambda: holder.delivered[-1:] == [(author.id, b"2")], PROMPTLY_S)
    holder.crash()
    ring.await_everywhere(b"1", b"2", within=5)
