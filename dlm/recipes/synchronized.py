"""``@client.synchronized("volume/{vol.id}")``: run a function under a lock that is named after its arguments."""

from __future__ import annotations

import functools
import inspect
import logging
import re
import string
from collections.abc import Callable
from typing import Any, ParamSpec, TypeVar, cast

from dlm.errors import ConfigError
from dlm.session.deadline import Timeout, checked_timeout
from dlm.types.locks import Mode

__all__ = ["synchronized"]

P = ParamSpec("P")
R = TypeVar("R")

_ADDRESS = re.compile(r" at 0x[0-9a-fA-F]{6,}[>;,]")  #: as in ``<shop.Order object at 0x7f3a5c1d2e90>``
_ADDRESS_WARNING = (
    "the lock name %r contains a memory address, so calls with another copy of the object use a different lock; "
    "in the template %r, use an attribute that identifies the object, as in {order.id}"
)

_log = logging.getLogger("dlm")


def synchronized(
    client: Any,
    template: str,
    mode: Mode | str = Mode.EX,
    timeout: Timeout = None,
    *,
    reentrant: bool = False,
    held_as: str | None = None,
) -> Callable[[Callable[P, R]], Callable[P, R]]:
    """Return a decorator. Each call of the function holds the lock whose name is made from ``template``.

    The fields of ``template`` are names of parameters, with attributes and items as in ``str.format``:
    ``{vol.id}``, ``{self.name}``, ``{0}``. ``mode``, ``timeout`` and ``reentrant`` are those of ``Client.lock``.
    ``held_as`` is the name of a keyword parameter that gets the ``Held``, for its fencing token. If a name
    contains the memory address of an object, a warning is logged once for the function.

    The decorator raises ``ConfigError`` if a field is not a parameter. It raises ``TypeError`` for generators, as
    their bodies run after the call. ``AsyncClient`` decorates coroutine functions, ``Client`` all others. A call
    raises what ``with client.lock(...)`` raises, also ``LockLost`` at its end.
    """
    checked_timeout(timeout)
    for_tasks = hasattr(client, "__aenter__")

    def decorate(function: Callable[P, R]) -> Callable[P, R]:
        signature = inspect.signature(function)
        _check(function, template, held_as, for_tasks)
        warned = False

        def lock(args: tuple[Any, ...], kwargs: dict[str, Any]) -> Any:
            nonlocal warned
            bound = signature.bind(*args, **given(kwargs, None))
            bound.apply_defaults()
            name = template.format(*args, **bound.arguments)
            if not warned and _ADDRESS.search(name):
                warned = True
                _log.warning(_ADDRESS_WARNING, name, template)
            return client.lock(name, mode=mode, timeout=timeout, reentrant=reentrant)

        def given(kwargs: dict[str, Any], held: object) -> dict[str, Any]:
            return {**kwargs, held_as: held} if held_as else kwargs

        def locked(*args: Any, **kwargs: Any) -> R:
            with lock(args, kwargs) as held:
                return function(*args, **given(kwargs, held))

        async def awaited(*args: Any, **kwargs: Any) -> Any:
            async with lock(args, kwargs) as held:
                return await cast(Any, function(*args, **given(kwargs, held)))

        return cast(Callable[P, R], functools.wraps(function)(awaited if for_tasks else locked))

    return decorate


def _check(function: Callable[..., object], template: str, held_as: str | None, for_tasks: bool) -> None:
    """Raise for mistakes that can be seen before the first call."""
    if inspect.isgeneratorfunction(function) or inspect.isasyncgenfunction(function):
        raise TypeError(f"{function!r} is a generator, so it would run after its lock has been released")
    if inspect.iscoroutinefunction(function) != for_tasks:
        late = "" if for_tasks else "would run after its lock has been released: it "
        raise TypeError(f"{function!r} {late}needs a dlm.{'Client' if for_tasks else 'AsyncClient'}")
    names = set(inspect.signature(function).parameters)
    if held_as is not None and held_as not in names:
        raise ConfigError(f"{function!r} has no parameter {held_as!r}")
    for _, field, _, _ in string.Formatter().parse(template):
        if field is not None and not ((first := _first(field)) in names or first.isdigit()):
            raise ConfigError(f"{{{field}}} in {template!r} is not a parameter of {function!r}")


def _first(field: str) -> str:
    """Return the parameter in a field such as ``vol.id`` or ``row[key]``."""
    return field.split(".")[0].split("[")[0]
