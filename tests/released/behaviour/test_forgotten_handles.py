"""The comparison shortens the time for forgotten handles. This test waits for the real one."""

import time

import pytest

from tests.released.behaviour.faults import FREE_S, TODAY, Scene
from tests.released.behaviour.run import Kind
from tests.waiting import until

FORGOTTEN_AFTER_S = 90  #: as the manual says


@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing
def test_a_forgotten_handle_is_released_with_a_warning_after_ninety_seconds(today):
    with Scene("pause", {TODAY: today}, [Kind.FORGETS]) as scene:
        scene.break_down()
        before_return = time.monotonic()
        keys = list(scene.repair())
        assert len(keys) > 3
        assert not scene.blocked(keys[:1], FORGOTTEN_AFTER_S + FREE_S)
        assert time.monotonic() - before_return >= FORGOTTEN_AFTER_S  # a busy machine can only add to that
        assert not scene.blocked(keys, FREE_S)
        until(lambda: all("/".join(key) in scene.errors(TODAY) for key in keys), "the warnings")
