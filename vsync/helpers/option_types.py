"""Numbers and times on command lines. Each has limits, and a refusal states them.

``dlm run`` uses this, too, and starts without click: so that is imported only where it is needed.
"""

from __future__ import annotations

import contextlib
import math
import re
from argparse import ArgumentTypeError
from collections.abc import Callable, Sequence
from typing import TypeVar

from vsync.helpers.timeouts import MAX_SECONDS

MAX_COUNT = (1 << 63) - 1  #: what a request can carry
UNIT_MS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}

_T = TypeVar("_T")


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


def duration(
    low: float = 0, endless: bool = False, high: float = MAX_SECONDS, unit: str = "s"
) -> Callable[[str], float]:
    """Return the type of an option for a time: ``5s``, ``500ms``, ``2m``, ``1h``, ``1d``, or a bare number.

    The bare number, the limits and the result are in ``unit``. ``endless``: it may be ``inf``.
    """

    def convert(text: str) -> float:
        found = re.fullmatch(r"(.*[\d.]) *(ms|s|m|h|d)", text.strip())
        with contextlib.suppress(ValueError):
            value = float(found[1]) * UNIT_MS[found[2]] / UNIT_MS[unit] if found else float(text)
            if low <= value <= high or (endless and value == math.inf):
                return value
        limits = f"from {low} to {high} {unit}{', or inf' if endless else ''}"
        raise ArgumentTypeError(f"{text!r} is not a time {limits}; write it like 5s, 500ms, 2m or 1h")

    return convert


def time_type(low: float = 0, high: float = MAX_SECONDS) -> Callable[[object], float]:
    """Return the type of an option of click for a time. The command gets seconds."""
    return for_click(duration(low, high=high), "time")


def for_click(convert: Callable[[str], _T], name: str) -> Callable[[object], _T]:
    """Return one of the types above as one for click. The help calls the value ``name``, in capitals."""
    import click

    def converted(value: object) -> _T:
        try:
            return convert(str(value))  # a default need not be text
        except ArgumentTypeError as error:
            raise click.BadParameter(str(error)) from None

    converted.__name__ = name
    return converted


def leading_url(arguments: Sequence[str]) -> tuple[str | None, list[str]]:
    """Return the value of the last ``--url`` before the first other argument, and the arguments from there on."""
    url, rest = None, list(arguments)
    while True:
        match rest:
            case ["--url" | "-u", value, *others]:
                url, rest = value, others
            case [first, *others] if found := re.fullmatch(r"--url=(.*)|-u(.+)", first, re.DOTALL):
                url, rest = found[2] or found[1], others
            case _:
                return url, rest


SEED = whole(-MAX_COUNT, (1 << 64) - 1)
