"""Measure ourselves and others in turn, so that a disturbance of the machine affects all alike."""

from __future__ import annotations

from collections.abc import Callable, Mapping

from tests.lab.ring_bench.report.rows import Sample, middle

Measure = Callable[[], Sample]


def contest(
    entrants: Mapping[str, Measure], rounds: int, tell: Callable[[str], None] = lambda text: None
) -> dict[str, Sample]:
    """Return the median of each entrant's samples from ``take_turns``."""
    return {name: middle(samples) for name, samples in take_turns(entrants, rounds, tell).items()}


def take_turns(
    entrants: Mapping[str, Measure], rounds: int, tell: Callable[[str], None] = lambda text: None
) -> dict[str, list[Sample]]:
    """Measure every entrant once in each of ``rounds`` rounds. Return the samples in the order of the rounds.

    Every other round has the opposite order, so that an entrant does not always follow the same one.
    """
    found: dict[str, list[Sample]] = {name: [] for name in entrants}
    for number in range(rounds):
        order = list(entrants) if number % 2 == 0 else list(entrants)[::-1]
        for name in order:
            tell(f"{name}, {number + 1} of {rounds}")
            found[name].append(entrants[name]())
    return found
