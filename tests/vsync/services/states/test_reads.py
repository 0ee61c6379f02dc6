"""Whom a read asks."""

from types import SimpleNamespace

from vsync.services.states.reads import ASK_ALL_EVERY, ASK_ALL_US, Reads
from vsync.wire.store_frames import Answer


def test_a_read_asks_the_quickest_quorum_and_leaves_a_member_that_stalls():
    def read(*answering):
        reads.add(lambda: done.append(None), 0)
        answer(*answering)

    def answer(*nodes):
        for node in nodes:
            reads.on_answer(node, Answer(sent[-1][1].number, 1), 0)
        reads.release(1)

    sent, done = [], []
    store = SimpleNamespace(reported=1, confirmed=1, is_quorum=lambda nodes: len(nodes) > 2)
    reads = Reads(SimpleNamespace(nodes=(1, 2, 3, 4, 5)), 1, store, lambda *frame: sent.append(frame))
    read(5, 3, 2, 4)
    read(3)
    assert (len(done), reads.due) == (1, ASK_ALL_US)
    reads.fire(ASK_ALL_US)
    answer(2)
    read(2, 3)
    assert ([to for to, _ in sent], len(done)) == ([(2, 3, 4, 5), (5, 3), (2, 4, 5), (3, 2)], 3)
    for _ in range(ASK_ALL_EVERY):
        read(2, 3)
    assert [len(to) for to, _ in sent[4:]].count(4) == 1
