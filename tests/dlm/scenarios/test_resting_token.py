"""Locks while the token rests: a grant is confirmed when all members have it, and nothing waits for a hold."""

from collections import Counter

import pytest

from dlm.protocol.modes import EX
from tests.live.cores import Cores
from vsync.wire.frames import FrameType

PROMPTLY_US = 60_000  #: a third of the hold


class Resting(Cores):
    """Cores with stable answers, just after the token has come to rest at node 1."""

    def __init__(self, count=3):
        self.lose = lambda kind, source, target: False
        super().__init__(count, answer="stable")
        self.await_rest()

    def await_rest(self):
        self.run(1_000_000)
        tokens = self[1].engine.tokens
        while self[1].engine.tokens == tokens:
            self.run(1_000)
        assert self[1].engine.ring.held is not None
        self.sent.clear()

    def is_lost(self, source, target, frame):
        return self.lose(FrameType(frame[3]).name, source, target)

    def lose_first(self, *which):
        left = [which]
        self.lose = lambda *frame: frame in left and bool(left.pop())

    def lock(self, node, h=1):
        return node, 1, self.post(node, "dlm", "lock", h=h, name=b"r", mode=EX)

    def is_granted(self, request, within=PROMPTLY_US):
        self.run(within)
        return request in self.answers and self.answers[request].ok


@pytest.mark.parametrize(
    ("node", "frames"), [(1, {"DATA": 2, "RECEIPT": 2}), (2, {"FORWARD": 1, "DATA": 2, "RECEIPT": 1})]
)
def test_the_first_lock_on_a_name_costs_four_frames(node, frames):
    cores = Resting()
    assert cores.is_granted(cores.lock(node))
    assert cores.sent == Counter(frames)


def test_the_next_holder_gets_its_receipts_without_asking():
    cores = Resting()
    assert cores.is_granted(cores.lock(2))
    waiting = cores.lock(3)
    cores.await_rest()
    cores.post(2, "dlm", "unlock", h=1)
    assert cores.is_granted(waiting, within=1_000)
    assert cores.sent == Counter({"FORWARD": 1, "DATA": 2, "RECEIPT": 1})


@pytest.mark.parametrize("node", [1, 2])
def test_no_grant_is_confirmed_while_a_member_lacks_the_request(node):
    cores = Resting()
    cores.lose = lambda kind, source, target: kind == "DATA" and target == 3
    request = cores.lock(node)
    assert not cores.is_granted(request, within=10_000)
    cores.lose = lambda kind, source, target: False
    assert cores.is_granted(request)


def test_a_master_that_misses_a_request_gets_it_soon():
    cores = Resting()
    assert cores.is_granted(cores.lock(3))
    cores.call(3, "dlm", "unlock", h=1)
    cores.await_rest()
    cores.lose_first("DATA", 1, 3)
    assert cores.is_granted(cores.lock(2))


def test_a_waiter_that_misses_the_release_gets_it_soon():
    cores = Resting(2)
    assert cores.is_granted(cores.lock(1))
    waiting = cores.lock(2)
    cores.await_rest()
    cores.lose_first("DATA", 1, 2)
    cores.post(1, "dlm", "unlock", h=1)
    assert cores.is_granted(waiting)


def test_receipts_that_come_during_a_long_event_are_replaced_by_a_rotation():
    cores = Resting()
    service = cores[2].by_name["dlm"]

    def overtake(kind, source, target):
        if kind == "RECEIPT":
            service.overtaken = 1
            service.schedule.invalidate()
        elif kind == "HOLD_CANCEL":
            service.overtaken = 0
        return False

    cores.lose = overtake
    assert cores.is_granted(cores.lock(2))


def test_a_node_asks_for_receipts_if_a_member_has_no_lock_service():
    cores = Resting()
    assert cores.is_granted(cores.lock(2))
    waiting = cores.lock(3)
    cores.await_rest()
    for core in cores.cores.values():
        core.by_name["dlm"].all_offer_receipts = False
    cores.post(2, "dlm", "unlock", h=1)
    assert cores.is_granted(waiting, within=1_000)
    assert cores[3].engine.counters["receipts_asked"] == 1
