"""Numbers on command lines. Each has limits, and a refusal states them."""

from __future__ import annotations

import contextlib
import math
from argparse import ArgumentTypeError
from collections.abc import Callable

from vsync.helpers.timeouts import MAX_SECONDS

__all__ = ["MAX_COUNT", "SEED", "duration", "number", "whole"]

MAX_COUNT = (1 << 63) - 1  #: what a request can carry


def whole(low: int, high: int, what: str = "a whole number") -> Callable[[str], int]:
    """Return the type of an option for a whole number."""

    def convert(text: str) -> int:
        with contextlib.suppress(ValueError):
            if low <= (value := int(text)) <= high:
                return value
        raise ArgumentTypeError(f"{text!r} is not {what} from {low} to {high}")

    return convert


def number(low: float, high: float, what: str = "a number", endless: bool = False) -> Callable[[str], float]:
    """Return the type of an option for any number. ``endless``: it may be ``inf``."""

    def convert(text: str) -> float:
        with contextlib.suppress(ValueError):
            if low <= (value := float(text)) <= high or (endless and value == math.inf):
                return value
        raise ArgumentTypeError(f"{text!r} is not {what} from {low} to {high}{', or inf' if endless else ''}")

    return convert


def duration(low: float = 0, endless: bool = False) -> Callable[[str], float]:
    """Return the type of an option for a time."""
    return number(low, MAX_SECONDS, "a number of seconds", endless)


SEED = whole(-MAX_COUNT, (1 << 64) - 1)
