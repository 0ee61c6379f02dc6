"""Joiners: the table as it was at their view, while everybody goes on (pitfalls K15, E1–E5)."""

from __future__ import annotations

import random

import msgpack
import pytest

from dlm.protocol.modes import EX, NL, PR
from dlm.table.copies import state_transfer as transfer
from dlm.table.copies.catch_up import ReplayLog
from dlm.table.copies.state_transfer import READ, STEP, STEP_US, WINDOW, Donor, Joiner
from dlm.table.copies.stored_facts import load_names
from dlm.table.messages import Kind, Message, decode, encode, key_of
from dlm.table.names.directory import Placement
from dlm.table.table import Table
from dlm.table.turn_budget import ITEM_COST, UNLIMITED
from tests.dlm.bus import LEASE, MS, Bus
from vsync.types.views import RingId

R = key_of("default", b"R")
ROWS = STEP // ITEM_COST  #: private names in one step


@pytest.fixture
def small_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Chunks of a few bytes, so that a small table takes many."""
    monkeypatch.setattr(transfer, "CHUNK_SIZE", 100)
    monkeypatch.setattr(transfer, "WINDOW", 4)


def populated(nodes: int = 3) -> Bus:
    """A cluster with private, shared and contended names; node 3 is down."""
    bus = Bus(nodes)
    for i in range(12):
        bus.lock(1, b"p%d" % i)
        bus.lock(2, b"s%d" % i, NL)
        bus.run()
        bus.lock(1, b"s%d" % i, EX)
        bus.run()
    bus.lock(2, b"s1", PR)
    bus.run()
    bus.kill(3)
    bus.view([n for n in range(1, nodes + 1) if n != 3])
    bus.advance(2 * LEASE)
    return bus


def test_e1_a_joiner_under_traffic(small_chunks: None) -> None:
    bus = populated()
    bus.boot(3)
    bus.view([1, 2, 3])
    assert not bus[3].service.replica.complete
    rng = random.Random(1)
    steps = 0
    while not bus[3].service.replica.complete:
        steps += 1
        for node in (1, 2):
            bus.lock(node, b"t%d" % rng.randrange(5), rng.randrange(6))
        bus.sequence(rng.choice((1, 2)), rng.choice((1, 2)))
        bus.deliver(rng.choice((1, 2, 3)), count=2)
        bus.work()
        assert steps < 1000
    assert steps > 20
    bus.run()
    bus.check_at_rest()


def test_a_joiner_of_a_handover(small_chunks: None) -> None:
    bus = populated()
    bus.lock(1)
    bus.run()
    b, hb = bus.lock(2)
    bus.sequence(2)
    bus.deliver()  # handover, the publication is composed and queued
    bus.boot(3)
    bus.view([1, 2, 3])
    bus.run()
    bus.check_at_rest()
    assert bus[3].table.names[R].resource.locks_per_node == {1: 1, 2: 1}
    bus.call(2, "cancel", h=hb)
    bus.run()
    assert bus.result(b) == "canceled"
    bus.check_at_rest()


def test_e3_a_joiner_sends_nothing_before_it_has_caught_up(small_chunks: None) -> None:
    bus = populated()
    bus.boot(3)
    bus.view([1, 2, 3])
    rid, h = bus.lock(3, b"new")
    gone, hg = bus.lock(3, b"gone")
    assert bus[3].queue == []
    assert bus.result(bus.call(3, "unlock", h=hg)) == {}
    assert bus.result(gone) == "canceled"
    while not bus[3].service.replica.complete:
        assert bus[3].queue == []
        bus.work()
        bus.sequence(1, 2)
        bus.deliver(count=1)
    bus.run()
    assert bus.granted(rid)
    assert bus.result(bus.call(3, "unlock", h=h)) == {}
    bus.check_at_rest()


def test_the_donor_dies_during_the_transfer(small_chunks: None) -> None:
    bus = populated(5)
    bus.boot(3)
    bus.view([1, 2, 3, 4, 5])
    bus.sequence(1)
    bus.deliver(count=2)
    assert not bus[3].service.replica.complete
    bus.kill(1)
    bus.view([2, 3, 4, 5])
    assert bus.kinds(2)[:2] == [Kind.NO_HOLDERS, Kind.CHUNK]
    bus.run()
    bus.check_at_rest()
    assert bus[3].service.replica.complete


def test_e5_a_half_transferred_state_counts_for_nothing(small_chunks: None) -> None:
    bus = populated()
    bus.boot(3)
    bus.view([1, 2, 3])
    bus.sequence(1)
    bus.deliver(count=2)
    for node in (1, 2):
        bus.kill(node)
        bus.boot(node)
    bus.view([1, 2, 3])
    assert all(bus[node].table.names == {} for node in (1, 2, 3))
    assert all(bus[node].service.replica.complete for node in (1, 2, 3))
    rid, _ = bus.lock(3, b"s1")
    bus.run()
    assert bus.result(rid) is None  # what the dead granted may still be relied on
    bus.advance(LEASE + 200 * MS)
    assert bus.granted(rid)


def test_a_joiner_that_falls_out_starts_again(small_chunks: None) -> None:
    bus = populated()
    bus.boot(3)
    bus.view([1, 2, 3])
    bus.sequence(1)
    bus.deliver(count=2)
    bus.view([3])
    bus.view([1, 2])
    bus.view([1, 2, 3])
    bus.run()
    bus.check_at_rest()
    assert bus[3].service.replica.complete


RING, OTHER = RingId(10, 1), RingId(13, 1)


def table_of(names: int) -> Table:
    """A table with names that others own."""
    table = Table(1)
    table.begin_epoch(RING)
    for number in range(names):
        table.make_private(key_of("default", b"n%d" % number), 2)
    return table


def send(donor: Donor) -> list[Message]:
    """What it may send now, ordered."""
    return [decode(chunk) for chunk in donor.due()]


def take(joiner: Joiner, chunk: Message) -> None:
    """It comes, and is read in so many turns as that takes."""
    joiner.on_chunk(chunk)
    while joiner.busy and not joiner.whole:
        before = len(joiner.table.names)
        joiner.catch_up(UNLIMITED, 0, ReplayLog())
        assert len(joiner.table.names) - before <= READ // ITEM_COST


def test_chunks_of_another_transfer_are_ignored() -> None:
    joiner = Joiner(RING, 3, 0)
    wrong = decode(encode(Kind.CHUNK, OTHER, 0, (*OTHER, 0, False, b"x")))
    late = decode(encode(Kind.CHUNK, RING, 0, (*RING, 1, True, b"x")))
    joiner.on_chunk(wrong)
    joiner.on_chunk(late)
    assert joiner.received == 0
    assert not joiner.whole


class TestPace:
    def test_a_small_table_goes_at_once(self) -> None:
        table = table_of(ROWS // 2)
        donor, joiner = Donor(RING, table, 0), Joiner(RING, 3, 0)
        chunks = send(donor)
        assert len(chunks) == 1
        for chunk in chunks:
            donor.on_chunk(chunk)
            take(joiner, chunk)
        assert donor.done
        assert joiner.whole
        assert joiner.table.encode() == table.encode()

    def test_a_large_one_is_written_in_short_steps_without_a_rest(self) -> None:
        table = table_of(20 * ROWS)
        now, steps = 0, 0
        donor, joiner = Donor(RING, table, now), Joiner(RING, 3, 0)
        while not donor.done:
            before = len(joiner.table.names)
            for chunk in send(donor):
                donor.on_chunk(chunk)
                take(joiner, chunk)
            assert len(joiner.table.names) - before <= ROWS
            assert not send(donor)
            now, steps = donor.next_deadline() or now, steps + 1
            donor.refill(now)
        assert joiner.table.encode() == table.encode()
        assert steps == 21
        assert now == 20 * STEP_US

    @pytest.mark.parametrize(("turn_us", "steps"), [(5_000, 1), (30_000, 10), (1_000_000, transfer.LONGEST_STEP)])
    def test_a_busy_donor_makes_longer_steps(self, turn_us: int, steps: int) -> None:
        donor, joiner = Donor(RING, table_of(20 * ROWS), 0), Joiner(RING, 3, 0)
        chunks = send(donor)
        donor.refill(turn_us)
        for chunk in chunks + send(donor):
            take(joiner, chunk)
        assert len(joiner.table.names) == (1 + steps) * ROWS

    def test_a_step_has_fewer_names_if_they_have_locks(self) -> None:
        table = table_of(0)
        rows = {key_of("default", b"%d/counter" % number): msgpack.packb((7, b"1")) for number in range(ROWS)}
        sum(load_names(table, rows))
        joiner = Joiner(RING, 3, 0)
        for chunk in send(Donor(RING, table, 0)):
            take(joiner, chunk)
        assert 0 < len(joiner.table.names) <= ROWS // 2

    @pytest.mark.parametrize(("size", "fewest", "most"), [(1024, ROWS // 8, ROWS // 3), (65536, 1, 1)])
    def test_a_value_block_costs_far_less_than_locks_of_its_size(self, size: int, fewest: int, most: int) -> None:
        table = table_of(0)
        rows = {key_of("default", b"%d" % number): msgpack.packb((7, bytes(size))) for number in range(ROWS)}
        sum(load_names(table, rows))
        donor, joiner = Donor(RING, table, 0), Joiner(RING, 3, 0)
        for chunk in send(donor):
            joiner.on_chunk(chunk)
        joiner.catch_up(UNLIMITED, 0, ReplayLog())
        assert len(joiner.table.names) >= fewest * READ // STEP
        while joiner.busy:
            joiner.catch_up(UNLIMITED, 0, ReplayLog())
        assert fewest <= len(joiner.table.names) <= most

    def test_time_alone_does_not_fill_the_send_queue(self) -> None:
        donor, first = Donor(RING, table_of(100 * ROWS), 0), []
        for second in range(2 * WINDOW):
            donor.refill(1_000_000 * second)
            first += send(donor)
        assert len(first) == WINDOW
        assert send(donor) == []
        donor.on_chunk(first[0])
        assert len(send(donor)) == 1

    def test_a_large_name_goes_in_pieces(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr(transfer, "LARGEST", 100)
        table = table_of(20)
        donor, joiner = Donor(RING, table, 0), Joiner(RING, 3, 0)
        count = 0
        while not donor.done:
            for chunk in send(donor):
                assert len(chunk.body[4]) <= 100
                donor.on_chunk(chunk)
                take(joiner, chunk)
                count += 1
        assert count > 1
        assert joiner.table.encode() == table.encode()

    def test_the_joiner_reads_so_many_names_in_a_turn(self) -> None:
        table = table_of(ROWS - 1)
        donor, joiner = Donor(RING, table, 0), Joiner(RING, 3, 0)
        chunks = send(donor)
        assert not joiner.busy
        for chunk in chunks:
            joiner.on_chunk(chunk)
        assert joiner.busy
        assert not joiner.table.names  # all of it has come, and nothing is read
        turns = 0
        while not joiner.whole:
            before = len(joiner.table.names)
            joiner.catch_up(10 * ITEM_COST, 0, ReplayLog())
            assert len(joiner.table.names) - before <= 10
            turns += 1
        assert turns >= (ROWS - 1) / 10
        assert joiner.table.encode() == table.encode()

    def test_a_node_that_joins_goes_on_between_names(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("dlm.table.turn_budget.TURN_BUDGET", 2 * ITEM_COST)
        bus = populated()
        bus.boot(3)
        bus.view([1, 2, 3])
        bus.sequence()
        bus.deliver()
        service, turns = bus[3].service, 0
        while not service.replica.complete:
            assert service.next_deadline() == bus.now
            service.fire(bus.now)
            turns += 1
        assert turns > len(bus[3].table.names) / 2 - 2
        bus.run()
        bus.check_at_rest()

    def test_the_log_is_applied_in_pieces(self, monkeypatch: pytest.MonkeyPatch) -> None:
        monkeypatch.setattr("dlm.table.turn_budget.TURN_BUDGET", 5 * ITEM_COST)
        bus = populated()
        bus.boot(3)
        bus.view([1, 2, 3])
        chunks = [payload for payload in bus[1].queue if decode(payload).kind == Kind.CHUNK]
        bus[1].queue[:] = [payload for payload in bus[1].queue if payload not in chunks]
        for number in range(100):  # all before the state comes
            bus.lock(2, b"s%d" % (number % 12), NL, expedite=True)
        bus.sequence()
        bus.deliver()
        assert bus[3].ring is not None
        bus[3].ring.log += [(bus[1].me, payload) for payload in chunks]
        bus.deliver()
        service, turns = bus[3].service, 0
        while not service.replica.complete:
            assert service.next_deadline() == bus.now
            if not turns:
                bus.lock(2, b"s1", NL, expedite=True)
                bus.sequence()
                bus.deliver()  # it goes to the end of the log
            turns += 1
            service.fire(bus.now)
        assert 10 < turns < 40
        bus.run()
        bus.check_at_rest()


def test_the_copy_ends_with_the_view(small_chunks: None) -> None:
    bus = populated()
    bus.boot(3)
    bus.view([1, 2, 3])
    assert [change.on_demand for change in bus[1].table.deferred] == [True]
    assert not bus[2].table.deferred  # it would begin from the beginning
    bus.view([1, 2])
    assert not bus[1].table.deferred
    bus.view([1, 2, 3])
    bus.run()
    assert not bus[1].table.deferred
    bus.check_at_rest()


def test_names_of_the_dead_are_purged_while_a_state_is_copied(small_chunks: None) -> None:
    """A view with both: the copy is of what the purge leaves, and waits for nothing."""
    bus = populated(5)
    bus.kill(2)
    bus.boot(3)
    bus.view([1, 3, 4, 5])
    assert any(change.on_demand for change in bus[1].table.deferred)
    assert not bus[1].table.pending_up_to
    assert not any(2 in name.resource.locks_per_node for name in bus[1].table.names.values() if name.resource)
    while not bus[3].service.replica.complete:
        bus.lock(4, b"s3", NL)
        bus.work()
        bus.sequence()
        bus.deliver()
    bus.run()
    bus.check_at_rest()
    assert all(name.placement is not Placement.PRIVATE or name.owner != 2 for name in bus[3].table.names.values())
