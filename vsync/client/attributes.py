"""Attributes that can be added to a public class without breaking the programs that inspect or subclass it."""

from __future__ import annotations

import sys
from typing import TYPE_CHECKING, Any

__all__ = ["ForTasks", "ForThreads", "assignable_property"]

if TYPE_CHECKING:
    from builtins import property as assignable_property
else:

    class assignable_property(property):
        """A property whose name older subclasses may already use for an attribute. An assigned value hides it.

        The library must therefore not read such a property from an object of the program.
        """

        def __get__(self, instance, owner=None):
            if instance is not None and self.fget.__name__ in vars(instance):
                return vars(instance)[self.fget.__name__]
            return super().__get__(instance, owner)

        def __set__(self, instance, value):
            vars(instance)[self.fget.__name__] = value

        def __delete__(self, instance):
            if self.fget.__name__ not in vars(instance):
                raise AttributeError(self.fget.__name__)
            del vars(instance)[self.fget.__name__]


class WrongStatementError(TypeError, AttributeError):
    """A ``with`` statement raises it like Python's own ``TypeError``, and ``hasattr`` returns false."""


class _WrongStatement:
    """Takes the place of the method that ``with`` or ``async with`` looks up first, and explains its absence.

    The other method stays undefined, so that ``isinstance`` does not take the object for such a context manager.
    """

    def __init__(self, advice: str) -> None:
        self._advice = advice

    def __set_name__(self, home: type, name: str) -> None:
        self._home, self._name = home, name

    def __get__(self, instance: object, owner: type) -> Any:
        later_bases = super(self._home, owner if instance is None else instance)
        if hasattr(later_bases, self._name):  # a subclass has the method from a mixin
            return getattr(later_bases, self._name)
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
