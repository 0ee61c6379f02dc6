"""The result of one seed, in the form that all simulators share."""

from __future__ import annotations

from collections import Counter
from typing import NamedTuple


class Outcome(NamedTuple):
    """``rule`` is the broken one, or empty. ``met`` counts what has happened, and ``cpu`` is in seconds."""

    seed: int
    rule: str
    text: str
    met: Counter[str]
    cpu: float
