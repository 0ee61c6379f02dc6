"""Divides the cases of a search between the gate and the simulators' tier."""

import pytest


def first_in_gate(count, cases):
    """Return the cases for ``parametrize``, with the mark ``long`` on all but the first ``count``.

    The first ones show that the search still works. The others only look further for the same kind of fault.
    """
    rows = [case if isinstance(case, tuple) else (case,) for case in cases]
    return [
        pytest.param(*row, marks=pytest.mark.long if number >= count else ()) for number, row in enumerate(rows)
    ]
