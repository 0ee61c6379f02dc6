"""A sole sender whose packets are confirmed by receipts holds the token for longer."""

from __future__ import annotations

import pytest

from tests.vsync.ring.harness import HOP, Talk
from vsync.ring import Deliver
from vsync.ring.ordering.token_hold import LONGEST_VISIT
from vsync.types.views import Timing

SENDER = 2
LINGER_US = Timing().linger
LONGEST_US = Timing().hold // LONGEST_VISIT


class Locking(Talk):
    """The sender asks for receipts of each message, as the lock service does for a stable answer."""

    def seen(self, node, output):
        super().seen(node, output)
        if isinstance(output, Deliver) and output.origin.node == node == SENDER:
            self.engines[node].ask_receipts(self.now)

    @property
    def ring(self):
        return self.engines[SENDER].ring

    def lock(self, count=1, every_ms=2):
        for _ in range(count):
            self.do(f"submit {SENDER} lock")
            self.do(f"run {every_ms}")

    def time_until(self, condition):
        """Return the µs until the condition holds, while the sender goes on."""
        began = self.now
        while not condition():
            assert self.now - began < 100_000
            self.lock(every_ms=1)
        return self.now - began


def renewed():
    story = Locking()
    story.time_until(lambda: story.ring.held_until > story.ring.last_accepted + LINGER_US + 1000)
    return story


@pytest.mark.parametrize("every_ms", [1.5, 2, 3.5])
@pytest.mark.parametrize("nodes", [2, 3, 5])
def test_the_token_rotates_once_in_the_longest_visit_and_nobody_searches_for_it(nodes, every_ms):
    story = Locking(nodes)
    story.lock(10, every_ms)
    story.sent.clear()
    story.lock(100, every_ms)
    assert story.sent["TOKEN"] / nodes == pytest.approx(100_000 * every_ms / LONGEST_US, abs=1.5)
    assert sum(story.counter(node, "token_late") for node in story.engines) == 0
    assert max(story.ring.received_by_all, story.ring.stable) == story.ring.aru


@pytest.mark.parametrize(("nodes", "hop_us"), [(5, 3000), (9, 2000)])
def test_nobody_searches_for_the_token_of_a_slow_ring(nodes, hop_us):
    """The sender's successor waits for most of a rotation before the first request for a receipt."""
    story = Locking(nodes)
    story.hop = lambda source, target: hop_us
    story.lock(100, every_ms=3)
    searches = [story.counter(node, "token_late") for node in story.engines]
    story.lock(200, every_ms=3)
    assert [story.counter(node, "token_late") for node in story.engines] == searches


def test_the_hold_ends_soon_after_the_last_message():
    story = renewed()
    story.do(f"run {LINGER_US / 1000 + 1}")
    assert all(engine.ring.stable == story.ring.aru for engine in story.engines.values())


def test_a_missing_receipt_ends_the_renewals():
    story = renewed()
    story.do(f"drop receipt 1 {SENDER} 100")
    visits = story.ring.visits
    assert story.time_until(lambda: story.ring.visits > visits) <= LINGER_US


@pytest.mark.parametrize("node", [1, 3])
def test_another_sender_gets_the_token_immediately(node):
    story = renewed()
    began = story.now
    story.do(f"submit {node} mine")
    story.time_until(lambda: story.times[node])
    assert story.times[node][0] - began <= 3 * HOP


def test_a_member_whose_request_is_lost_does_not_wait_for_the_whole_visit():
    story = renewed()
    story.do(f"drop hold_cancel 1 {SENDER}")
    story.do("submit 1 mine")
    story.lock(6)
    assert story.times[1]


@pytest.mark.parametrize("node", [1, 2, 3])
def test_a_service_that_needs_a_rotation_ends_the_hold(node):
    story = renewed()
    story.lock(every_ms=0.15)  # its receipts are in flight
    visits = story.ring.visits
    story.engines[node].release_token(story.now)
    story._carry_out(node)
    story.do("run 0.5")
    assert story.ring.visits > visits


def test_a_token_that_is_lost_after_the_hold_is_found_soon():
    story = renewed()
    story.do(f"drop token {SENDER} 3")
    story.time_until(lambda: story.ring.held is None)
    visits = story.ring.visits
    assert story.time_until(lambda: story.ring.visits > visits) < 4 * LINGER_US
