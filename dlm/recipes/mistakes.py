"""Errors that name the right form when a program uses one from another lock library.

Type checkers do not see the methods that exist only to fail.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar, cast

__all__ = ["ExplainsMissing", "NoDecorator", "needs_client", "no_client"]

F = TypeVar("F", bound=Callable[..., None])


def no_client(made: object, example: str) -> TypeError:
    """Return the error for a class that was instantiated with a name, instead of a client."""
    client = "AsyncClient" if hasattr(made, "__aenter__") or hasattr(made, "__aiter__") else "Client"
    return TypeError(f"a client creates each {type(made).__name__}: write dlm.{client}().{example}")


def needs_client(example: str) -> Callable[[F], F]:
    """Decorate an ``__init__`` whose first argument is a client, so that it refuses a name there."""

    def decorate(init: F) -> F:
        @functools.wraps(init)
        def checked(self: object, *args: Any, **kwargs: Any) -> None:
            if args and isinstance(args[0], str | bytes):
                raise no_client(self, example)
            init(self, *args, **kwargs)

        return cast(F, checked)

    return decorate


class NoDecorator:
    """A lock object or a semaphore, which other libraries also accept as a decorator."""

    _instead_of_decorator: ClassVar[str] = "use @client.synchronized(name), or a `with` statement in the function"

    if not TYPE_CHECKING:

        def __call__(self, *args, **kwargs):
            if not args and not kwargs:  # for code that accepts a lock or its factory, and asks ``callable()``
                return self
            raise TypeError(f"{self!r} is not a decorator: {self._instead_of_decorator}")


class ExplainsMissing:
    """An object that lacks attributes which its counterparts in other libraries have."""

    _instead_of: ClassVar[Mapping[str, str]] = {}  #: the advice for each of them

    if not TYPE_CHECKING:

        def __getattr__(self, name):
            try:
                return object.__getattribute__(self, name)  # fails again, with the original error
            except AttributeError as error:
                if name not in self._instead_of:
                    raise
                raise AttributeError(f"{error}: {self._instead_of[name]}") from None
