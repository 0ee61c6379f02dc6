"""Recognizes the bodies that a call has left to run later: coroutines, generators and their context managers.

Calling such a function only creates an object, so a lock around the call protects nothing. A decorator may hide the
function, but it may also run the body to its end (``asyncio.run``, ``list``). Only the result of a call can prove
the mistake: it is an unfinished body of the callable itself, or of a function that the callable wraps.

Types are tested with ``type()``, because a callable or a result may be a lazy proxy, which runs code or raises when
it is asked for an attribute.
"""

from __future__ import annotations

import functools
import inspect
import itertools
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import suppress
from types import AsyncGeneratorType, CodeType, CoroutineType, FunctionType, GeneratorType, MethodType
from typing import Any, NamedTuple

from vsync.helpers.cpython import GeneratorManager

MAX_LAYERS = 100  #: of decorators; ``__wrapped__`` may form a cycle

_PREFIXES: dict[type, str] = {GeneratorType: "gi", CoroutineType: "cr", AsyncGeneratorType: "ag"}


class Body(NamedTuple):
    """A coroutine or a generator that has not finished."""

    code: CodeType
    has_started: bool
    #: It is a plain generator of the standard library. ``Executor.map`` returns one for work that is already done.
    is_standard: bool

    @property
    def is_coroutine(self) -> bool:
        return bool(self.code.co_flags & inspect.CO_COROUTINE)


def wrapped_code(function: Callable[..., object]) -> list[CodeType]:
    """Return the code of a callable, and of the functions behind ``functools.wraps``, ``partial`` and methods."""
    codes: list[CodeType] = []
    layer: Any = function
    for _ in range(MAX_LAYERS):
        kind = type(layer)
        if kind in (MethodType, staticmethod):
            layer = layer.__func__
        elif issubclass(kind, functools.partial):
            layer = layer.func
        elif layer is not None:
            called = layer if kind is FunctionType else inspect.getattr_static(kind, "__call__", None)
            if type(called) is FunctionType:
                codes.append(called.__code__)
            layer = inspect.getattr_static(layer, "__wrapped__", None)
        else:
            break
    return codes


def inner_code(function: Callable[..., object]) -> list[CodeType]:
    """Return the code to which a callable may pass on its call. This is a guess.

    A decorator without ``functools.wraps`` has its function in the wrapper's closure.
    """
    codes = wrapped_code(function)[1:]
    for cell in (function.__closure__ or ()) if type(function) is FunctionType else ():
        with suppress(ValueError):  # the variable has no value yet
            if type(cell.cell_contents) is FunctionType:
                codes += wrapped_code(cell.cell_contents)
    return codes


def is_lazy(code: CodeType) -> bool:
    """True if a call of this code returns a coroutine or a generator."""
    return bool(code.co_flags & (inspect.CO_COROUTINE | inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR))


def body_in(result: Any) -> Body | None:
    """Return the unfinished body if the result is a coroutine, a generator or a generator-based context manager.

    A generator expression does not count, because it is the usual way to return an iterator over a finished result.
    """
    body = result.gen if issubclass(type(result), GeneratorManager) else result
    prefix = _PREFIXES.get(type(body))
    if prefix is None or (frame := getattr(body, f"{prefix}_frame")) is None or frame.f_code.co_name == "<genexpr>":
        return None
    # Python 3.11 has no ``getasyncgenstate``. A frame that has not started is still on the line of its definition.
    has_started = getattr(body, f"{prefix}_suspended", frame.f_lineno != frame.f_code.co_firstlineno)
    package = str(frame.f_globals.get("__name__")).partition(".")[0]
    return Body(frame.f_code, has_started, type(result) is GeneratorType and package in sys.stdlib_module_names)


def may_run_later(result: object) -> bool:
    """True if the result may do work when it is read, awaited or entered. One that knows its length is data."""
    kind = type(result)
    is_data = hasattr(kind, "__len__") or hasattr(kind, "__length_hint__")
    protocols = "__iter__", "__next__", "__aiter__", "__anext__", "__await__", "__enter__", "__aenter__"
    return not is_data and any(hasattr(kind, name) for name in protocols)


def is_deferred(result: object, function: Callable[..., object]) -> bool:
    """True if a result that nobody uses may contain work of the function, or its failure."""
    kind = type(result)
    # A function that returns a database cursor or a file has done its work. The other two iterators never end.
    if hasattr(kind, "fetchone") or hasattr(kind, "read") or kind in (itertools.count, itertools.cycle):
        return False
    # Only an awaitable can hide a coroutine. Any other result is what the coroutine has returned.
    hidden = [code for code in inner_code(function) if is_lazy(code)]
    hidden = [code for code in hidden if hasattr(kind, "__await__") or not code.co_flags & inspect.CO_COROUTINE]
    is_suspect = kind.__module__ in ("builtins", "itertools") or bool(hidden)
    return is_suspect and may_run_later(result)


def is_future(result: object) -> bool:
    """True for a task or a future, of asyncio or of a pool. ``dlm run`` must not pay for importing asyncio."""
    modules = [sys.modules.get(name) for name in ("concurrent.futures", "asyncio")]
    return issubclass(type(result), tuple(getattr(module, "Future", ()) for module in modules))


def discard(result: Any) -> None:
    """Keep a refused result from running, and from warning that it was never awaited."""
    if type(result) in (CoroutineType, GeneratorType):
        result.close()


# -- Finishing the work in a job's result. ``awaits`` says that the caller is a task. Nothing imports asyncio here,
# because ``dlm run`` must not pay for that.


async def result_of(result: Any, awaits: bool) -> object:
    """Wait for a future of asyncio or of a pool, and raise its failure. Return any other result as it is."""
    while is_future(result):
        if awaits and not result.done():
            result = await sys.modules["asyncio"].wrap_future(result)
        elif not result.done() and inspect.isawaitable(result):
            raise TypeError(f"the job has returned {result!r}, for which only AsyncClient.once_per can wait")
        else:
            result = result.result()
    return result


def is_lazy_iterator(result: object, function: Callable[..., object]) -> bool:
    """True for the results that ``once_per`` exhausts."""
    return issubclass(type(result), Iterator | AsyncIterator) and is_deferred(result, function)


async def exhaust(result: Any, awaits: bool) -> None:
    """Run the work in a lazy result. ``map`` does it only now, and ``Executor.map`` raises its failures now."""
    if awaits and _waits_for_pool(result):  # it would block the event loop, which its work may need
        result = iter(await sys.modules["asyncio"].to_thread(list, result))
    if issubclass(type(result), Iterator):
        for item in result:
            await _finish_item(item, awaits)
    elif awaits and issubclass(type(result), AsyncIterator):
        async for item in result:
            await _finish_item(item, awaits)
    else:
        raise TypeError(f"the job has returned {result!r}, which may hide work: use it in the job, and return None")


def _waits_for_pool(result: Any) -> bool:
    frame = result.gi_frame if type(result) is GeneratorType else None
    return frame is not None and str(frame.f_globals.get("__name__")).startswith("concurrent.futures.")


async def _finish_item(item: Any, awaits: bool) -> None:
    item = await result_of(item, awaits)
    if type(item) is CoroutineType:
        discard(item)
        raise TypeError(f"the job has returned without running {item.__qualname__}: await it in the job")
    if awaits:
        await sys.modules["asyncio"].sleep(0)  # other tasks must run, and may cancel this one
