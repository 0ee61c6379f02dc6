"""What the user of each idiom sees when its daemon fails or restarts."""

import time

import pytest

from tests.dlm.client.idioms.expectations import violations
from tests.dlm.client.idioms.faults import FAULTS, FREE_S, Scene, outcomes
from tests.dlm.client.idioms.run import IDIOMS, Kind
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]

FORGOTTEN_AFTER_S = 90  #: as the manual says


@pytest.mark.parametrize("fault", [pytest.param(FAULTS[0], marks=pytest.mark.smoke), *FAULTS[1:]])
def test_each_idiom_has_the_right_outcome(fault):
    seen = outcomes(fault)
    problems = [
        f"{title}: {seen[title]}, but {rule}" for title in IDIOMS for rule in violations(title, fault, seen[title])
    ]
    assert not problems, "\n".join(problems)


def test_a_forgotten_handle_is_released_with_a_warning_after_ninety_seconds():
    """The test above shortens that time."""
    with Scene("pause", [Kind.FORGETS]) as scene:
        scene.break_down()
        before_return = time.monotonic()
        titles = list(scene.repair())
        assert len(titles) > 3
        assert not scene.blocked(titles[:1], FORGOTTEN_AFTER_S + FREE_S)
        assert time.monotonic() - before_return >= FORGOTTEN_AFTER_S  # a busy machine can only add to that
        assert not scene.blocked(titles, FREE_S)
        until(lambda: all(title in scene.errors() for title in titles), "the warnings")
