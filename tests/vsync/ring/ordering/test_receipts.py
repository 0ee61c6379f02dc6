"""Receipts show in one round trip what all members have, and never more than that."""

from tests.vsync.ring.harness import Talk
from vsync.ring.outputs import Received


class Asking(Talk):
    """Node 2 sends a message, and asks for receipts as soon as it is delivered there."""

    def __init__(self, *commands):
        self.received = []
        super().__init__(5)
        for command in commands:
            self.do(command)
        self.do("submit 2 x")
        while not self.times[2]:
            self.do("run 0.05")
        self.engines[2].ask_receipts(self.now)
        self._carry_out(2)

    def seen(self, node, output):
        super().seen(node, output)
        if isinstance(output, Received):
            self.received.append((node, output.seq))
            assert all(engine.ring.aru >= output.seq for engine in self.engines.values())


def test_they_come_before_the_token():
    story = Asking()
    story.do("run 0.25")
    ring = story.engines[2].ring
    assert story.received == [(2, ring.delivered)]
    assert ring.stable < ring.delivered


def test_a_member_that_lacks_the_packet_answers_when_it_has_it():
    story = Asking("drop data 2 4")
    story.do("run 0.25")
    assert not story.received
    story.do("run 5")
    assert len(story.received) == 1
