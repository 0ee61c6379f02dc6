"""The token goes where it is wanted, and makes no rotation that nobody needs."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from tests.vsync.ring.harness import HOP, Talk


class PacketsFirst(Talk):
    """Packets arrive before the token, as in a bundle."""

    def config(self, node):
        return replace(super().config(node), accelerated=0)


STORIES = pytest.mark.parametrize("kind", [Talk, PacketsFirst])


def send_slowly(story, node, count, ms):
    for _ in range(count):
        story.do(f"submit {node} next")
        story.do(f"run {ms}")


@STORIES
@pytest.mark.parametrize("nodes", [2, 3, 5])
@pytest.mark.long(except_every=3)
def test_no_message_waits_for_a_held_token(kind, nodes):
    """Senders take turns after runs and pauses of any length. Each waits for a HOLD_CANCEL and one rotation."""
    story, draw, node, submitted = kind(nodes), random.Random(nodes), 1, []
    for _ in range(600):
        if draw.random() < 0.2:
            node = draw.randint(1, nodes)
        submitted.append((node, story.now))
        story.do(f"submit {node} next")
        for _ in range(nodes + 2):
            if story.engines[node].queue:
                story.do(f"run {HOP / 1000}")
        assert not story.engines[node].queue, submitted[-5:]
        story.do(f"run {draw.random() * draw.choice([0.1, 0.5, 2, 6])}")


@STORIES
def test_a_token_rests_only_when_all_know_that_all_is_stable(kind):
    """Packets that were sent while the token lingered did not count, so a busy ring was taken for idle."""
    story = kind()
    for count in range(1, 45):
        send_slowly(story, 2, count, 0.4)
        story.do("run 15")
        assert story.engines[2].ring.held
        assert all(engine.ring.stable == engine.ring.aru for engine in story.engines.values())


@pytest.mark.parametrize("verb", ["submit", "safe"])
def test_a_single_message_costs_two_rotations(verb):
    story = PacketsFirst()
    send_slowly(story, 2, 2, 20)
    story.sent.clear()
    story.do(f"{verb} 2 single")
    story.do("run 20")
    assert story.sent["TOKEN"] == 2 * 3
    assert [order[-1] for order in story.orders.values()] == [b"single"] * 3


@STORIES
def test_the_token_lingers_for_a_sender_that_is_slower_than_the_ring(kind):
    story = kind()
    send_slowly(story, 2, 5, 1.5)
    story.sent.clear()
    send_slowly(story, 2, 60, 1.5)
    assert story.sent["TOKEN"] <= 2 * 60


def test_a_member_that_waits_for_stability_ends_the_lingering_of_another():
    story = PacketsFirst()
    story.talk(2, 6, ms=2)
    waiting = story.engines[3]
    assert story.engines[2].ring.held_until > story.now + 1000
    waiting.release_token(story.now)
    story._carry_out(3)
    story.do("run 1")
    assert waiting.ring.stable == waiting.ring.aru
