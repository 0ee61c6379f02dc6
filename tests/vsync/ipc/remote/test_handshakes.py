"""The limits on unauthenticated connections, under a virtual clock."""

from vsync.ipc.remote.handshakes import (
    ANSWER_US,
    BUDGET_US,
    LISTENER,
    MAX_PENDING,
    PRIORITY_STEPS,
    TICK_US,
    Admission,
)
from vsync.types.limits import GREETING_S

GREETING_US = GREETING_S * 1_000_000


def with_steps(*steps):
    """Return an admission whose connections 0, 1, ... have had so many steps."""
    admission = Admission()
    for number, count in enumerate(steps):
        admission.add(number, "host", 0)
        for _ in range(count):
            admission.charge(number, 0)
    return admission


def test_begun_handshakes_come_first_and_slow_peers_take_turns_with_the_listener():
    admission = with_steps(PRIORITY_STEPS, PRIORITY_STEPS, 0, 1)
    admission.note_ready([0, LISTENER, 1, 2, 3], 0)
    assert [admission.take_next(0) for _ in range(6)] == [3, 2, 0, LISTENER, 1, None]


def test_the_time_that_a_connection_waits_for_the_node_does_not_count():
    admission = with_steps(0, 0, PRIORITY_STEPS)
    admission.note_ready([0, 2], 10)
    assert admission.tick(GREETING_US) == [1, 2]
    assert admission.take_next(GREETING_US) == 0
    assert 0 not in admission.tick(2 * GREETING_US - 11)
    assert 0 in admission.tick(2 * GREETING_US - 10)


def test_the_budget_stops_all_work_until_the_next_tick():
    admission = with_steps(0, 0)
    admission.charge(0, BUDGET_US)
    admission.note_ready([0, 1, LISTENER], 0)
    assert admission.take_next(0) is None
    admission.tick(TICK_US)
    assert admission.take_next(TICK_US) == 0


def test_a_handshake_that_proves_a_key_gets_its_time_back():
    admission = with_steps(0, 0)
    admission.charge(0, 5_000)
    admission.charge(1, 10 * TICK_US)
    admission.tick(TICK_US)
    admission.admit(0)
    assert admission.budget == BUDGET_US + 5_000
    admission.admit(1)
    assert admission.budget == TICK_US


def test_the_oldest_connection_of_the_busiest_address_makes_room():
    admission = Admission()
    displaced = [admission.add(number, "busy" if number else "quiet", 0) for number in range(MAX_PENDING + 1)]
    assert displaced == [None] * MAX_PENDING + [1]


def test_a_peer_that_does_not_finish_its_handshake_delays_the_listener_only_briefly():
    admission = with_steps(*[1] * MAX_PENDING)
    for number in range(MAX_PENDING):
        admission.note_answer(number, 0)
        admission.note_answer(number, ANSWER_US - 1)
    for now, served in (ANSWER_US - 1, None), (ANSWER_US, LISTENER):
        admission.tick(now)
        admission.note_ready([LISTENER], now)
        assert admission.take_next(now) == served


def test_a_few_unfinished_handshakes_do_not_keep_silent_connections_in_the_backlog():
    """A client behind a thousand of them would wait for longer than its timeout."""
    admission = with_steps(1, *[0] * (MAX_PENDING - 1))
    admission.note_answer(0, 0)
    admission.note_ready([LISTENER], 0)
    assert admission.take_next(0) == LISTENER
    assert admission.add(MAX_PENDING, "host", 0) == 1
