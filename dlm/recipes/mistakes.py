"""Errors and warnings that name the right form when a program uses one from another lock library.

Released programs must keep working, so a form that used to fail keeps the type of its exception, and a form that
used to run only gets a warning. Type checkers do not see the methods that exist only to fail.
"""

from __future__ import annotations

import dis
import functools
import opcode
from collections.abc import Callable, Mapping
from types import FrameType
from typing import TYPE_CHECKING, Any, ClassVar, TypeVar, cast

from dlm.session.owners.surroundings import calling_frame, warn

__all__ = ["ExplainsMissing", "NoDecorator", "needs_client", "no_client", "refuse_none_in_with", "warn"]

F = TypeVar("F", bound=Callable[..., None])
R = TypeVar("R")

_ENTERS_BLOCK = {"BEFORE_WITH", "BEFORE_ASYNC_WITH", "LOAD_SPECIAL"}
#: Instructions that may lie between a call, awaited or not, and the use of its result.
_PASSES_RESULT_ON = {"CACHE", "COPY", "END_SEND", "JUMP_BACKWARD_NO_INTERRUPT", "RESUME", "SEND", "YIELD_VALUE"}


def refuse_none_in_with(result: R | None, method: str) -> R | None:
    """Return the result of a try. If that is ``None`` and the caller is about to enter it, explain the failure.

    ``None`` cannot carry a message, so this looks at the caller's next instruction. With bytecode that it does not
    know, the program gets Python's own ``TypeError``.
    """
    if result is None:
        frame = calling_frame()[0]
        code, place = frame.f_code.co_code, frame.f_lasti + 2
        while place < len(code) and opcode.opname[code[place]] in _PASSES_RESULT_ON:
            place += 2
        if place < len(code) and opcode.opname[code[place]] in _ENTERS_BLOCK and _calls_directly(frame, method):
            raise TypeError(
                f"{method}() returned None because others hold the lock, and `with` cannot enter None: assign the "
                "result and test it first, or pass timeout=0 to the object in `with` and catch dlm.LockTimeout"
            )
    return result


def _calls_directly(frame: FrameType, method: str) -> bool:
    """True if the frame gets the method's own result. Builtins such as ``map`` call it without a frame between.

    In the source, a direct call begins at the same column as the expression that looks the method up.
    """
    done = [each for each in dis.get_instructions(frame.f_code) if each.offset <= frame.f_lasti]
    if done[-1].opname in _PASSES_RESULT_ON:  # it awaits the result
        return True
    starts = [each.positions and (each.positions.lineno, each.positions.col_offset) for each in done]
    return starts[-1] in [start for each, start in zip(done, starts, strict=True) if each.argval == method]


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
            if hasattr(super(), "__call__"):  # noqa: B004 - a subclass has it from a mixin, such as ContextDecorator
                return super().__call__(*args, **kwargs)
            if not args and not kwargs:  # for code that accepts a lock or its factory, and asks ``callable()``
                return self
            raise TypeError(f"{self!r} is not a decorator: {self._instead_of_decorator}")


class ExplainsMissing:
    """An object that lacks attributes which its counterparts in other libraries have."""

    _instead_of: ClassVar[Mapping[str, str]] = {}  #: the advice for each of them

    if not TYPE_CHECKING:

        def __getattr__(self, name):
            if hasattr(super(), "__getattr__"):  # a subclass has it from a mixin
                return super().__getattr__(name)
            try:
                return object.__getattribute__(self, name)  # fails again, with the original error
            except AttributeError as error:
                if name not in self._instead_of:
                    raise
                raise AttributeError(f"{error}: {self._instead_of[name]}") from None
