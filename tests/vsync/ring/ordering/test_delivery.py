"""No step of the ring takes long: what is handed up in one input is bounded, and the order is the same."""

from __future__ import annotations

from vsync.ring import Deliver, Engine, Send
from vsync.ring.engine import DELIVERIES
from vsync.types.views import NO_RING, ClusterConfig, Peer
from vsync.wire.frames import FrameType

PEERS = (Peer(1, "a", ("sim:1",)), Peer(2, "b", ("sim:2",)))


class Pair:
    """Two engines; frames from one to the other wait until they are fetched."""

    def __init__(self) -> None:
        self.now = 1_000
        self.mail: dict[int, list[bytes]] = {1: [], 2: []}
        self.got: dict[int, list[bytes]] = {1: [], 2: []}
        self.steps: list[int] = []  #: messages delivered to node 2, by input
        self.engines = {n: self.engine(n) for n in (1, 2)}
        for n in (1, 2):
            self.engines[n].start(self.now)
            self.drain(n)

    def engine(self, node: int) -> Engine:
        config = ClusterConfig("steps", node, PEERS, send_queue=100_000, _messages_per_visit=60_000)
        return Engine(config, 1, lambda *case: b"", lambda _: (1, {}, 0, NO_RING))

    def drain(self, node: int) -> None:
        before = len(self.got[node])
        for output in self.engines[node].take_outputs():
            if isinstance(output, Send):
                self.mail[3 - node].append(output.frame)
            elif isinstance(output, Deliver):
                self.got[node] += output.messages
        if node == 2:
            self.steps.append(len(self.got[2]) - before)

    def fetch(self, node: int, hold_back: bool = False) -> bool:
        """Hand over what waits; the first DATA frame last if ``hold_back``."""
        mail, self.mail[node] = self.mail[node], []
        data = [f for f in mail if f[3] == FrameType.DATA]
        if hold_back and data:
            mail.remove(data[0])
            mail.append(data[0])
        for frame in mail:
            self.now += 10
            self.engines[node].receive(frame, self.now)
            self.drain(node)
        return bool(mail)

    def fire(self) -> None:
        deadlines = [(d, n) for n in (1, 2) if (d := self.engines[n].next_deadline()) is not None]
        deadline, node = min(deadlines)
        self.now = max(self.now, deadline)
        self.engines[node].fire(self.now)
        self.drain(node)

    def run(self, done: int) -> None:
        for _ in range(10_000):
            if len(self.got[2]) >= done:
                return
            if not (self.fetch(1) | self.fetch(2, hold_back=True)):
                self.fire()
        raise AssertionError(f"{len(self.got[2])} of {done} delivered")


def test_a_long_backlog_is_handed_up_in_pieces() -> None:
    """A gap is filled behind which tens of thousands of messages wait: bounded steps, nothing lost, same order."""
    pair = Pair()
    while any(engine.ring.alone for engine in pair.engines.values()):
        if not (pair.fetch(1) | pair.fetch(2)):
            pair.fire()
    messages = [b"%06d" % n for n in range(60_000)]
    for message in messages:
        pair.engines[1].submit(message, pair.now)
    pair.drain(1)
    pair.steps.clear()
    pair.run(len(messages))
    assert pair.got[2] == pair.got[1] == messages
    largest_packet = 60_000 // 6
    assert max(pair.steps) < DELIVERIES + largest_packet
    assert max(pair.steps) > DELIVERIES / 2  # the bound was really met
