"""The messages of a restart travel in batches, which mean exactly what the single messages mean (M14)."""

from collections import Counter
from random import Random

import msgpack
import pytest

from dlm.node.service import DlmService
from dlm.protocol.modes import EX
from dlm.table import messages
from dlm.table.copies import outbox
from dlm.table.copies.outbox import BATCH_BYTES, BATCH_MESSAGES, MAX_IN_FLIGHT, Outbox
from dlm.table.messages import BATCH_START, Kind, decode, encode, encode_batch
from tests.dlm.bus import Bus
from tests.dlm.keeping import LEASE_S, KeepStage
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named, reverted
from vsync.types.views import RingId

RING = RingId(10, 1)
LOCK_ROW = (1, 2, 3, EX, EX, 0, None, 7, 100, "program", 0, 0, 0, 0, 0, 0, ())


class Queue:
    """A send queue that notes the serial numbers in each message."""

    def __init__(self):
        self.taken = []

    def submit(self, payload, weight=1):
        inner = decode(payload).body[0] if payload.startswith(BATCH_START) else [payload]
        assert weight == len(inner)
        self.taken.append([decode(each).serial for each in inner])

    def admits(self, work):
        return True

    def forward(self, payload, wants_receipts):
        self.submit(payload)


def batching_outbox():
    box, queue = Outbox(), Queue()
    box.begin(RING)
    return box, queue


def add_keeps(box, count, name=b"n"):
    for h in range(count):
        box.add(Kind.KEEP, (b"\0" + name, 1, h, 0, 0, None))


def test_other_messages_keep_their_place_between_the_batches():
    box, queue = batching_outbox()
    add_keeps(box, 3)
    box.add(Kind.CANCEL, (b"\0n", 1, 1, 0, 0, None))
    add_keeps(box, 2)
    box.flush(queue)
    assert queue.taken == [[1, 2, 3], [4], [5, 6]]


@fails_with(named(MUTANTS, "overload: the outbox is not paced"))
def test_requests_that_have_gathered_before_a_view_wait_for_the_allowance():
    box, queue = batching_outbox()
    box.add(Kind.CANCEL, (b"\0n", 1, 1, 0, 0, None))
    queue.admits = lambda work: False
    box.flush(queue)
    assert queue.taken == []
    del queue.admits
    box.flush(queue)
    assert queue.taken == [[1]]


def test_a_batch_is_limited_in_messages_and_in_bytes():
    box, queue = batching_outbox()
    add_keeps(box, BATCH_MESSAGES + 2)
    box.flush(queue)
    add_keeps(box, 4, bytes(BATCH_BYTES // 3))
    add_keeps(box, 2, bytes(BATCH_BYTES))
    box.flush(queue)
    assert list(map(len, queue.taken)) == [BATCH_MESSAGES, 2, 2, 2, 1, 1]


def test_no_batch_is_submitted_while_too_many_messages_are_in_flight():
    box, queue = batching_outbox()
    add_keeps(box, MAX_IN_FLIGHT + 10)
    box.flush(queue)
    assert box.unsent == 10
    box.applied(1)
    box.flush(queue)
    assert [serial for batch in queue.taken for serial in batch] == list(range(1, MAX_IN_FLIGHT + 11))


def test_neither_a_single_keep_nor_the_handover_of_a_wanted_name_waits_for_a_batch():
    box, queue = batching_outbox()
    add_keeps(box, 1)
    assert not box.collects(Kind.KEEP)
    box.flush(queue)
    box.applied(1)
    box.add(Kind.CANCEL, (b"\0n", 1, 1, 0, 0, None))
    box.flush(queue)
    box.add(Kind.PUBLISH, (b"\0n", 1, (b"", True, (LOCK_ROW,), (), ())))
    assert not box.collects(Kind.PUBLISH)


@pytest.mark.parametrize("inner", [b"", b"\1\xc1", encode_batch([]), encode(Kind.GOODBYE, RING, 1, ())])
def test_a_batch_carries_only_the_messages_of_a_restart(inner):
    bus, events = Bus(), []
    node, before = bus[1], bus[1].table.applied
    node.host.event = lambda name, **_: events.append(name)
    node.service.deliver(bus[2].me, 1, encode_batch([inner]), False, bus.now)
    assert (events, node.table.applied) == (["dlm.garbage"], before)


def test_the_fast_check_of_a_publish_accepts_only_what_the_full_check_accepts():
    odd = [None, True, -2, 9, 1.5, "", b"", (), (b"no key",), {}]
    locks = [(*LOCK_ROW[:at], value, *LOCK_ROW[at + 1 :]) for at in range(len(LOCK_ROW) + 1) for value in odd]
    plain = (b"", True, (LOCK_ROW,), (), ())
    contents = [(b"", True, (lock,), (), ()) for lock in (LOCK_ROW[:-1], *locks)]
    contents += [(*plain[:at], value, *plain[at + 1 :]) for at in range(len(plain) + 1) for value in odd]
    assert messages._has_one_plain_lock(plain)
    for each in filter(messages._has_one_plain_lock, contents):
        row = msgpack.unpackb(encode(Kind.PUBLISH, RING, 1, (b"\0n", 1, each))[1:], use_list=False)
        assert messages._is_other_message(row), each


# -- a whole cluster


def hold(stage, node, count, mode="EX"):
    program = stage.program(node)
    names = [f"r{number}" for number in range(count)]
    return program, [stage.call(program, lambda name=name: program.client.acquire(name, mode)) for name in names]


def delivered_to(stage, node):
    """Return a list that receives the payloads that are delivered to this node from now on."""
    locker, payloads = stage.locks.lockers[node], []
    inner = locker.deliver
    locker.deliver = lambda *args: (payloads.append(args[2]), inner(*args))
    return payloads


def restart(stage, node):
    stage.stop(node)
    stage.start(node)
    stage.until(lambda: not stage.kept(node))


def test_a_restart_needs_far_fewer_messages_than_it_has_locks():
    stage = KeepStage()
    _, handles = hold(stage, 1, 128)
    payloads = delivered_to(stage, 3)
    restart(stage, 1)
    assert all(held.valid for held in handles)
    assert len(payloads) < len(handles) / 2


def unpacked_in_front_of(locker):
    """Deliver each message of a batch to this lock manager by itself."""
    inner = locker.deliver

    def deliver(origin, position, payload, installing, now):
        for each in decode(payload).body[0] if payload.startswith(BATCH_START) else [payload]:
            inner(origin, position, each, installing, now)

    locker.deliver = deliver


@fails_with(reverted(DlmService._unpack, "in payloads:", "in payloads[:-1]:"))
@pytest.mark.parametrize("seed", range(3))
def test_a_table_that_gets_batches_equals_one_that_gets_the_single_messages(seed, monkeypatch):
    rng, stage = Random(seed), KeepStage()
    monkeypatch.setattr(outbox, "BATCH_MESSAGES", rng.choice([3, 7, BATCH_MESSAGES]))
    batched, single = stage.locks.lockers[2], stage.locks.lockers[3]
    unpacked_in_front_of(single)
    payloads = delivered_to(stage, 2)
    holders = [hold(stage, 1, rng.randrange(8, 16), "PR") for _ in range(2)]
    hold(stage, 2, 4, "PR")
    for program, handles in holders:  # releases and conversions fall between the messages of the restart
        for held in rng.sample(handles, 4):
            act = rng.choice([held.release, lambda held=held: held.convert("CR")])
            stage.cluster.scheduler.after(rng.randrange(int(LEASE_S * 1e5)), stage.begin, program, act)
    holders[0][0].goes_to = rng.choice([1, None])  # without a node, its locks expire
    restart(stage, 1)
    stage.until(lambda: batched.table.applied == single.table.applied)
    assert Counter(payload[:3] for payload in payloads)[BATCH_START] >= 3
    assert batched.table.encode() == single.table.encode()
    assert [row for row, *_ in batched.table.history.shared] == [row for row, *_ in single.table.history.shared]


def test_a_batch_that_waits_for_the_token_survives_a_view_change(monkeypatch):
    monkeypatch.setattr(outbox, "BATCH_MESSAGES", 4)
    stage = KeepStage()
    stage.stop(2)
    program, handles = hold(stage, 1, 20)
    let_go = stage.delay_messages(1)
    stage.begin(program, lambda: handles[0]._session.call("drain", {"on": True}))
    stage.until(lambda: len(stage.locks.lockers[1].replica.outbox) == len(handles))
    stage.cluster.restart(2)
    stage.until(lambda: stage.cluster[1].state == "gather")
    let_go()
    assert any(payload.startswith(BATCH_START) for _, payload in stage.cluster[1].core.engine.queue)
    stage.until(lambda: len(stage.kept(2)) == len(handles))
    stage.until(lambda: all(held.valid and held.kept for held in handles))
