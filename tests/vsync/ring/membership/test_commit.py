"""A packet of the old ring that comes while its receiver is committed: its entry has said what it holds."""

from __future__ import annotations

from collections import defaultdict

import pytest

from tests.lab.ring.mutants import MUTANTS
from tests.mutation import fails_with, named
from tests.vsync.ring.harness import Story
from vsync.ring import Deliver, State
from vsync.ring.outputs import Output
from vsync.ring.state_record import StateRecord
from vsync.wire.frames import FrameType


class Late(Story):
    """Node 3 dies having sent a packet that reaches node 1 alone, when that is in ``state``."""

    def __init__(self, state: State) -> None:
        super().__init__()
        self.orders: dict[int, list[bytes]] = defaultdict(list)
        self.held: list[bytes] = []
        self.state = state
        self.do("start 1 2 3")
        self.do("run 2000")
        self.do("drop TOKEN 3 1")
        self.do("submit 3 late")
        self.do("run 1")
        assert self.held
        self.do("crash 3")
        self.do("gone 1 3")
        self.do("gone 2 3")
        self.do("run 2000")

    def seen(self, node: int, output: Output) -> None:
        if isinstance(output, Deliver):
            self.orders[node] += output.messages

    def _transmit(self, source: int, target: int, frame: bytes) -> None:
        if source == 3 and frame[3] == FrameType.DATA:
            if target == 1:
                self.held.append(frame)
            return
        super()._transmit(source, target, frame)

    def _carry_out(self, node: int) -> None:
        super()._carry_out(node)
        if node == 1 and self.held and 3 not in self.engines and self.engines[1].state is self.state:
            self.engines[1].receive(self.held.pop(), self.now)
            super()._carry_out(1)


@pytest.mark.parametrize("state", [State.GATHER, State.COMMIT, State.RECOVERY])
def test_both_survivors_deliver_the_same(state: State) -> None:
    story = Late(state)
    assert not story.held
    assert story.engines[1].ring.id == story.engines[2].ring.id
    assert story.orders[1] == story.orders[2]
    assert (b"late" in story.orders[1]) == (state is State.GATHER)  # then the entry of node 1 says that it has it


@fails_with(named(MUTANTS, "the old ring's window stays open while committed"))
@pytest.mark.parametrize("state", [State.COMMIT, State.RECOVERY])
def test_they_would_not_if_the_window_stayed_open(state: State) -> None:
    story = Late(state)
    assert story.orders[1] == story.orders[2]


class Crashable(Story):
    """Notes for each commit token whether a crash at that moment would let its sender forget the ring's number."""

    def __init__(self) -> None:
        super().__init__()
        self.were_stored: list[bool] = []
        self.do("start 1 2 3")
        self.do("run 2000")

    def _transmit(self, source: int, target: int, frame: bytes) -> None:
        if frame[3] == FrameType.COMMIT:
            record = StateRecord.decode(self.disk[source]) if source in self.disk else None
            self.were_stored.append(record is not None and record.ring_seq >= self.engines[source].ring_seq)
        super()._transmit(source, target, frame)


def test_the_number_of_a_ring_is_on_the_disk_before_the_commit_token_leaves() -> None:
    assert set(Crashable().were_stored) == {True}


@fails_with(named(MUTANTS, "the record is written after the token has left"))
def test_it_would_not_be_if_the_outputs_had_another_order() -> None:
    assert set(Crashable().were_stored) == {True}
