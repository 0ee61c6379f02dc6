"""A member that sends SAFE messages one after another holds the returning token for the next one."""

from __future__ import annotations

import pytest

from tests.vsync.ring.harness import HOP, Talk
from vsync.ring.ordering.token_hold import PROMPT, SERIES
from vsync.types.views import Timing

WRITER = 2
HOLD_US = Timing().linger // PROMPT
CANCEL_AND_ROTATION_US = 4 * HOP


def wait_for(story, condition):
    """Return how many µs pass until the condition holds."""
    began = story.now
    while not condition():
        assert story.now - began < 50_000
        story.do("run 0.1")
    return story.now - began


def send(story, node, verb="safe"):
    count = len(story.times[node])
    story.do(f"{verb} {node} message")
    return wait_for(story, lambda: len(story.times[node]) > count)


def write(story, count, pause_ms=0.1):
    for _ in range(count):
        story.do(f"run {pause_ms}")
        send(story, WRITER)


def holding(nodes=3, pause_ms=0.1):
    story = Talk(nodes)
    write(story, SERIES + 3, pause_ms)
    assert story.engines[WRITER].ring.held_until > story.now
    return story


def wait_for_readers(story):
    return wait_for(story, lambda: story.orders[1] == story.orders[2] == story.orders[3])


@pytest.mark.parametrize("pause_ms", [0.1, 0.4, 0.8])
@pytest.mark.parametrize("nodes", [2, 3, 5])
def test_each_message_of_a_series_costs_one_rotation(nodes, pause_ms):
    story = holding(nodes, pause_ms)
    story.sent.clear()
    write(story, 50, pause_ms)
    assert story.sent["TOKEN"] == 50 * nodes


@pytest.mark.parametrize(("count", "pause_ms"), [(SERIES, 0.1), (3 * SERIES, 1.5)])
def test_few_or_slow_messages_do_not_delay_readers(count, pause_ms):
    story = Talk()
    write(story, count, pause_ms)
    assert wait_for_readers(story) <= 2 * HOP


def test_only_the_last_message_of_a_series_waits_for_the_whole_hold():
    story = holding()
    assert wait_for_readers(story) <= HOLD_US + 2 * HOP
    write(story, 1)
    assert wait_for_readers(story) <= 2 * HOP


@pytest.mark.parametrize("node", [1, 3])
def test_another_sender_ends_the_hold(node):
    assert send(holding(), node, "submit") <= CANCEL_AND_ROTATION_US


def test_a_lock_message_of_the_writer_ends_the_hold():
    story = holding()
    send(story, WRITER, "submit")
    assert story.engines[WRITER].ring.held is None


@pytest.mark.parametrize("call", ["request_token", "release_token"])
@pytest.mark.parametrize("node", [1, 2, 3])
def test_a_service_that_needs_a_rotation_ends_the_hold(node, call):
    story = holding()
    getattr(story.engines[node], call)(story.now)
    story._carry_out(node)
    assert wait_for_readers(story) <= CANCEL_AND_ROTATION_US


def test_the_others_deliver_the_last_message_if_the_holder_crashes():
    story = holding()
    assert len(story.orders[1]) == len(story.orders[WRITER]) - 1
    story.do(f"crash {WRITER}")
    story.do("run 5000")
    assert story.orders[1] == story.orders[3] == story.orders[WRITER]


def test_a_series_does_not_outlast_a_silence():
    story = holding()
    send(story, WRITER, "submit")
    story.do("run 1000")
    write(story, 1)
    assert wait_for_readers(story) <= 2 * HOP
