"""Threads that write in a loop share a batch, and other writers are not delayed for long."""

import pytest

from vsync.replicas.link import Link, Machine
from vsync.replicas.own_calls import LONGEST_WAIT_S, Call, Outbox

ROUND_TRIP_S, WAKE_S = 0.003, 0.0001


class Stage:
    """An outbox under a virtual clock. The stage is its group, and confirms a batch when it is told to."""

    def __init__(self):
        self.link = Link(self, Machine(len, bytes, len), b"writer", list)
        self.outbox, self.sizes, self.in_flight = Outbox(self.link, 0), [], None
        self.outbox.applier.is_settled = lambda index: True

    def _ask_states(self, verb, args, answer):
        self.sizes.append(len(args["writes"]))
        self.in_flight = args["serial"], answer

    def advance(self, seconds):
        self.link.now, self.link.due = self.link.now + seconds, None
        self.outbox.act()

    def write(self, count, is_submitted=False):
        for _ in range(count):
            self.outbox.add(Call(True, b"x", lambda result, error: None, 0, False), is_submitted)
            self.advance(WAKE_S)

    def confirm(self, after=ROUND_TRIP_S):
        """Return how many calls that has answered."""
        (serial, answer), count, self.in_flight = self.in_flight, self.sizes[-1], None
        self.outbox._on_own(serial, serial, [None] * count)
        answer({}, None)
        self.advance(after)
        return count


def looping(threads, is_submitted=False):
    stage = Stage()
    stage.write(threads, is_submitted)
    for _ in range(5):
        stage.write(stage.confirm(), is_submitted)
    return stage


@pytest.mark.parametrize("threads", [1, 2, 12])
def test_threads_in_a_loop_share_one_batch_that_leaves_when_the_last_is_back(threads):
    stage = looping(threads)
    assert stage.sizes[-3:] == [threads] * 3
    assert stage.in_flight


@pytest.mark.parametrize(("round_trip", "pause"), [(ROUND_TRIP_S, ROUND_TRIP_S / 2), (10, LONGEST_WAIT_S)])
def test_callers_that_do_not_come_back_delay_one_batch_briefly(round_trip, pause):
    stage = looping(3)
    stage.write(1)
    stage.confirm(round_trip - WAKE_S)
    assert not stage.in_flight
    assert stage.link.due == pytest.approx(stage.link.now + pause)
    stage.advance(pause)
    assert stage.in_flight
    stage.write(1)
    stage.confirm()
    assert stage.in_flight


def test_submitted_writes_are_not_waited_for():
    stage = looping(12, is_submitted=True)
    stage.write(1, is_submitted=True)
    stage.confirm()
    assert stage.in_flight
