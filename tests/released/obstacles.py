"""Checks why a call on a replicated state waits."""

import pytest

from tests.waiting import until


def waits(call, obstacle):
    """The call times out, and names this obstacle as soon as its node has answered."""

    def is_named():
        with pytest.raises(TimeoutError) as waited:
            call(timeout=0.3)
        said.append(str(waited.value))
        return obstacle in said[-1]

    said = []
    try:
        until(is_named, seconds=20)
    except AssertionError:
        pytest.fail(f"{obstacle!r} is not in {said[-1]!r}")
