"""Context managers that name the right statement if a program confuses ``with`` and ``async with``."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any


class WrongStatementError(TypeError, AttributeError):
    """A ``with`` statement raises it like Python's own ``TypeError``, and ``hasattr`` returns false."""


class _WrongStatement:
    """Takes the place of the method that ``with`` or ``async with`` looks up first, and explains its absence.

    The other method stays undefined, so that ``isinstance`` does not take the object for such a context manager.
    """

    def __init__(self, advice: str) -> None:
        self._advice = advice

    def __get__(self, instance: object, owner: type) -> Any:
        raise WrongStatementError(f"{owner.__name__} {self._advice}")


_NOT_ASYNC = (
    "blocks its thread and does not support `async with`: use AsyncClient with asyncio, or `with` in threads"
)
_ONLY_ASYNC = "is for asyncio and does not support a plain `with`: write `async with`, or use Client in threads"
_EXIT_COMES_FIRST = sys.version_info >= (3, 14)


class ForThreads:
    """A context manager that names the right form if it is used in ``async with``."""

    if not TYPE_CHECKING:
        if _EXIT_COMES_FIRST:
            __aexit__ = _WrongStatement(_NOT_ASYNC)
        else:
            __aenter__ = _WrongStatement(_NOT_ASYNC)


class ForTasks:
    """An asynchronous context manager that names the right form if it is used in a plain ``with``."""

    if not TYPE_CHECKING:
        if _EXIT_COMES_FIRST:
            __exit__ = _WrongStatement(_ONLY_ASYNC)
        else:
            __enter__ = _WrongStatement(_ONLY_ASYNC)
