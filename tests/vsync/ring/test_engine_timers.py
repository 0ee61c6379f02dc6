"""Deadlines: what an earlier one stops or moves does not fire."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from tests.vsync.ring.harness import Story
from vsync.ring import Engine
from vsync.ring.states import TIMERS, TRANSITIONS, State, Timer


@pytest.fixture
def engine() -> Engine:
    story = Story(1)
    story.do("start 1")
    return story.engines[1]


def expired(engine: Engine, now: int, then: Callable[[], object] = lambda: None) -> list[Timer]:
    """The timers that expire at this time; ``then`` is done with the first of them."""
    found: list[Timer] = []

    def note(timer: Timer, now: int) -> None:
        found.append(timer)
        if len(found) == 1:
            then()

    engine._expired = note
    engine.fire(now)
    return found


def test_due_timers_come_in_order_and_once(engine: Engine) -> None:
    engine.timers = {Timer.TOKEN: 30, Timer.JOIN: 10, Timer.HOLD: 99}
    assert engine.next_deadline() == 10
    assert expired(engine, 30) == [Timer.JOIN, Timer.TOKEN]
    assert expired(engine, 30) == []
    assert engine.next_deadline() == 99


def test_a_timer_that_was_moved_or_stopped_does_not_expire(engine: Engine) -> None:
    engine.timers = {Timer.JOIN: 4, Timer.TOKEN: 5, Timer.HOLD: 5}

    def move() -> None:
        engine.timers[Timer.TOKEN] = 50
        del engine.timers[Timer.HOLD]

    assert expired(engine, 5, move) == [Timer.JOIN]
    assert engine.timers == {Timer.TOKEN: 50}


@pytest.mark.parametrize("state", State)
def test_entering_a_state_stops_what_does_not_belong_to_it(engine: Engine, state: State) -> None:
    engine.state = next(before for before, after in TRANSITIONS.items() if state in after)
    engine.timers = dict.fromkeys(Timer, 1)
    engine.enter(state)
    assert engine.timers.keys() == TIMERS[state]
