"""``@client.synchronized("volume/{vol.id}")``: run a function under a lock that is named after its arguments."""

from __future__ import annotations

import functools
import inspect
import logging
import re
import string
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from types import CodeType
from typing import Any, ParamSpec, TypeVar, cast

from dlm.client.session.time_options import checked_max_hold
from dlm.errors import ConfigError
from dlm.recipes.deferred_bodies import (
    body_in,
    discard,
    inner_code,
    is_future,
    is_lazy,
    is_lazy_iterator,
    may_run_later,
    wrapped_code,
)
from dlm.types.locks import Mode
from vsync.flows.deadline import Timeout, checked_timeout

P = ParamSpec("P")
R = TypeVar("R")

_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]{6,}[>;,]")  #: as in ``<shop.Order object at 0x7f3a5c1d2e90>``
_FORMATTER = string.Formatter()
_LATER_WARNING = (
    "%s has returned %r, which may run after the lock has been released. If that work needs the lock, finish it "
    "before returning, or acquire the lock inside it"
)
_INSIDE = "acquire the lock inside its body, with locks.lock(name)"
_FINISH = "return a list of its items, or acquire the lock where it is used, with locks.lock(name)"

_log = logging.getLogger("dlm")


def synchronized(
    client: Any,
    template: str,
    mode: Mode | str = Mode.EX,
    timeout: Timeout = None,
    *,
    reentrant: bool = False,
    held_as: str | None = None,
    max_hold: Timeout = None,
) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Return a decorator. Each call of the function holds the lock whose name is made from ``template``.

    The fields of ``template`` are names of parameters, with attributes and items as in ``str.format``:
    ``{vol.id}``, ``{self.name}``, ``{0}``. ``mode``, ``timeout``, ``reentrant`` and ``max_hold`` are those of
    ``Client.lock``. ``held_as`` is the name of a keyword parameter that gets the ``Held``, for its fencing token.
    A call raises ``TypeError`` if a field has no stable text, such as a set or a mutable dataclass.

    The lock is never held beyond the call. If the function returns a future or a task, the call waits until that is
    done, and then returns it. If the function returns a lazy iterator such as ``map``, a coroutine or a
    generator-based context manager, the call raises ``TypeError``. Files and database cursors are accepted.

    The decorator raises ``ConfigError`` if a field is not a parameter. It raises ``TypeError`` for classes and
    generators, because their code runs after the call. ``AsyncClient`` decorates coroutine functions and wrappers
    that return awaitables, ``Client`` all others. If another decorator may have hidden such a body in an object
    of its own class, the call logs a warning. A call also raises what ``with client.lock(...)`` raises, including
    ``LockLost`` at its end.
    """
    mode = Mode.of(mode)
    checked_timeout(timeout)
    checked_max_hold(max_hold)
    for_tasks = hasattr(client, "__aenter__")

    def decorate(function: Callable[P, R]) -> Callable[P, R]:
        signature = inspect.signature(function)
        codes, inner = wrapped_code(function), inner_code(function)
        _check_kind(function, codes, for_tasks)
        _check_names(function, template, held_as)
        warned_of_result = False

        def lock(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
            bound = signature.bind(*args, **given(kwargs, None))
            bound.apply_defaults()
            name = _name_of(template, args, bound.arguments)
            return client.lock(name, mode=mode, timeout=timeout, reentrant=reentrant, max_hold=max_hold)

        def given(kwargs: dict[str, Any], held: object) -> dict[str, Any]:
            return {**kwargs, held_as: held} if held_as else kwargs

        def check(result: Any) -> None:
            """Refuse a result whose work would run after the release."""
            nonlocal warned_of_result
            if (body := body_in(result)) is not None or is_lazy_iterator(result, function):
                what = repr(result) if body is None else body.code.co_qualname
                if body is not None and body.is_coroutine:
                    remedy = "await it in the function" if for_tasks else "use a dlm.AsyncClient"
                else:
                    remedy = _INSIDE if body is not None and body.code in codes else _FINISH
                discard(result)
                raise TypeError(f"{what} would run after its lock has been released: {remedy}")
            if not warned_of_result and any(map(is_lazy, inner)) and may_run_later(result):
                warned_of_result = True
                _log.warning(_LATER_WARNING, getattr(function, "__qualname__", function), result)

        def locked(*args: Any, **kwargs: Any) -> Any:
            with lock(args, kwargs) as held:
                result = function(*args, **given(kwargs, held))
                for future in _pending_futures(result, check):
                    _wait_in_thread(future)
                return result

        async def awaited(*args: Any, **kwargs: Any) -> Any:
            async with lock(args, kwargs) as held:
                if not inspect.isawaitable(work := function(*args, **given(kwargs, held))):
                    check(work)
                    raise TypeError(f"{function!r} has returned no awaitable, so it needs a dlm.Client")
                result = await work
                for future in _pending_futures(result, check):
                    await _wait_in_task(future)
                return result

        return cast(Callable[P, R], functools.wraps(function)(awaited if for_tasks else locked))

    return decorate


def _pending_futures(result: Any, check: Callable[[Any], None]) -> Iterator[Any]:
    """Yield each future in a result that the caller must wait for, and ``check`` the final value.

    A failure stays in its future, where the program expects it.
    """
    while is_future(result):
        if not result.done():
            yield result
        if result.cancelled() or result.exception() is not None:
            return
        result = result.result()
    check(result)


def _wait_in_thread(future: Any) -> None:
    if inspect.isawaitable(future):
        raise TypeError(f"{future!r} would run after its lock has been released: use a dlm.AsyncClient")
    with suppress(sys.modules["concurrent.futures"].CancelledError):
        future.exception()


async def _wait_in_task(future: Any) -> None:
    """A cancellation is passed on, and the lock is held until the work has stopped or a second one arrives."""
    asyncio = sys.modules["asyncio"]
    waiter = asyncio.wrap_future(future)
    try:
        await asyncio.wait([waiter])
    except asyncio.CancelledError:
        future.cancel()
        await asyncio.wait([waiter])
        raise
    finally:
        if waiter is not future and waiter.done() and not waiter.cancelled():
            waiter.exception()  # otherwise asyncio logs this copy of the failure


def _name_of(template: str, args: tuple[Any, ...], named: dict[str, Any]) -> str:
    """Fill in the template. Refuse a field whose text differs between equal objects: each would get its own lock.

    A string that only looks like a memory address is data. The order of a set differs between processes. Two copies
    of a mutable dataclass differ as soon as one is changed, unless the class chooses its text with ``__str__``.
    """
    name = template.format(*args, **named)
    for _, field, spec, conversion in _FORMATTER.parse(template):
        if field is None or isinstance(value := _FORMATTER.get_field(field, args, named)[0], str | bytes):
            continue
        if _shows(value, lambda part: isinstance(part, set | frozenset)):
            remedy = "pass a sorted list instead of a set"
        elif _shows(value, _is_mutable_dataclass) and _text(value, spec, conversion) in (repr(value), ascii(value)):
            remedy = f"a mutable dataclass changes, so use an attribute that identifies it, as in {{{field}.id}}"
        elif _ADDRESS.search(name) and _ADDRESS.search(_text(value, "", conversion)):
            remedy = f"use an attribute that identifies the object, as in {{{field}.id}}"
        else:
            continue
        raise TypeError(f"{{{field}}} has no stable text in the lock name {name!r}: {remedy}")
    return name


def _text(value: object, spec: str | None, conversion: str | None) -> str:
    """Return the text of a field, without the padding that ``spec`` gives a converted value."""
    if conversion:
        return str(_FORMATTER.convert_field(value, conversion))
    return "" if spec else format(value)  # only a class that chooses its text accepts a ``spec``


def _shows(value: object, is_unstable: Callable[[object], bool]) -> bool:
    """True for an unstable value, and for a plain container whose text shows one."""
    if type(value) in (dict, list, tuple):
        parts = value.items() if isinstance(value, dict) else cast(list[object], value)
        return any(_shows(part, is_unstable) for part in parts)
    return is_unstable(value)


def _is_mutable_dataclass(value: object) -> bool:
    parameters = getattr(type(value), "__dataclass_params__", None)
    return parameters is not None and not parameters.frozen


def _check_kind(function: Callable[..., object], codes: list[CodeType], for_tasks: bool) -> None:
    """Raise if it is certain before the first call that the client cannot protect the function. Warn if likely."""
    is_coroutine = inspect.iscoroutinefunction(function)
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{function!r} is a generator, so it would run after its lock has been released: {_INSIDE}")
    if is_coroutine and not for_tasks:
        raise TypeError(f"{function!r} would run after its lock has been released: it needs a dlm.AsyncClient")
    if issubclass(type(function), type):
        raise TypeError(f"synchronized locks only the constructor of {function!r}: decorate its methods instead")
    if for_tasks and not is_coroutine and len(codes) == 1 and not is_lazy(codes[0]):
        _log.warning("%r needs a dlm.Client. If it returns an awaitable, declare it with async def", function)


def _check_names(function: Callable[..., object], template: str, held_as: str | None) -> None:
    """Raise if the template or ``held_as`` names a parameter that the function does not have."""
    names = set(inspect.signature(function).parameters)
    if held_as is not None and held_as not in names:
        raise ConfigError(f"{function!r} has no parameter {held_as!r}")
    for _, field, _, _ in _FORMATTER.parse(template):
        if field is not None and not ((first := _first(field)) in names or first.isdigit()):
            raise ConfigError(f"{{{field}}} in {template!r} is not a parameter of {function!r}")


def _first(field: str) -> str:
    """Return the parameter in a field such as ``vol.id`` or ``row[key]``."""
    return field.split(".")[0].split("[")[0]
