"""What a metric is, and aids to read its values out of a status."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Any, Generic, TypeVar

Source = TypeVar("Source")


@dataclass(frozen=True, slots=True)
class Metric(Generic[Source]):
    """A counter if its name ends in ``_total``, else a gauge.

    ``read`` returns a number, or with ``labels`` a dictionary from their values to numbers. What is unknown has no
    sample: ``read`` gives ``None``, or raises ``KeyError`` for a part that this node's status lacks.

    Values of labels are fixed words or come from the operator. Users' names would be without bound.
    """

    name: str
    meaning: str
    read: Callable[[Source], Any]
    labels: tuple[str, ...] = ()

    def samples(self, source: Source) -> list[tuple[list[str], float]]:
        """Return the values of the labels and the number of each sample."""
        try:
            found = self.read(source) if self.labels else {(): self.read(source)}
        except KeyError:
            return []
        return [
            ([str(part) for part in (key if isinstance(key, tuple) else (key,))], float(value))
            for key, value in found.items()
            if value is not None
        ]


def seconds(us: int | None) -> float | None:
    """Convert the status's unit of time to that of Prometheus."""
    return None if us is None else us / 1e6


def one_of(states: Iterable[str], present: str | None) -> dict[str, bool]:
    """Return a sample for each state, so that no series comes and goes."""
    return {state: state == present for state in states}
