"""Finds the bodies that a call has left to run later: coroutines, generators and context managers made from them.

Calling such a function only creates an object, so a lock around the call protects nothing. Decorators hide these
functions, but a decorator may also run the body to its end (``asyncio.run``, ``list``). Neither the function nor
the result of a call is therefore enough for a verdict. ``Bodies`` first looks for the functions behind the
decorators, and after each call checks whether the result still contains one of them unfinished.

Types are tested with ``type()`` and attributes are found with ``gc.get_referents``, because closures and results
may contain lazy proxies, which run code or raise when they are asked for an attribute.
"""

from __future__ import annotations

import functools
import gc
import inspect
import sys
from collections.abc import Callable, Iterable, Iterator
from contextlib import _GeneratorContextManagerBase, suppress
from itertools import islice
from types import AsyncGeneratorType, CodeType, CoroutineType, FunctionType, GeneratorType, MethodType, ModuleType
from typing import Any

__all__ = ["Bodies", "discard", "is_pending_future", "unstarted_body"]

MAX_DEPTH = 12  #: references that a search follows in a row
MAX_OBJECTS = 200  #: in one search, because a result may be a large data structure

_GENERATOR = inspect.CO_GENERATOR | inspect.CO_ASYNC_GENERATOR
_PREFIXES: dict[type, str] = {GeneratorType: "gi", CoroutineType: "cr", AsyncGeneratorType: "ag"}


class Bodies:
    """The coroutine and generator functions that a callable is or wraps."""

    def __init__(self, function: Callable[..., object]) -> None:
        self._functions = [each for each in _search(function, _wrapped_by) if type(each) is FunctionType]
        codes = [each.__code__ for each in self._functions]
        self._deferred = {code for code in codes if code.co_flags & (_GENERATOR | inspect.CO_COROUTINE)}
        self.has_generator = any(code.co_flags & _GENERATOR for code in codes)
        self.has_coroutine = any(code.co_flags & inspect.CO_COROUTINE for code in codes)
        self.is_wrapper = len(codes) > 1
        #: A lambda has no statements of its own, so what it returns is the work that it stands for.
        self.is_lambda = bool(codes) and codes[0].co_name == "<lambda>"

    def may_return_awaitable(self) -> bool:
        """True for a wrapper of any kind, and for a function that refers to a coroutine function."""
        if self.has_coroutine or self.is_wrapper or self.is_lambda:
            return True
        used = [value for each in self._functions for value in (*_closure(each), *_globals(each))]
        return any(type(each) is FunctionType and inspect.iscoroutinefunction(each) for each in used)

    def left_over(self, result: Any) -> CodeType | None:
        """Return the code of the function if the call has returned ``result`` instead of running it to its end."""
        unstarted = unstarted_body(result)
        if unstarted and self.is_lambda:
            return unstarted
        if not self._deferred or not _may_run_later(result):
            return None
        contents = _search(
            result.get_coro() if issubclass(type(result), _if_imported("asyncio", "Task")) else result, _contents
        )
        codes = [_unfinished(each) for each in contents]
        if unstarted:  # a wrapper's own coroutine or generator, which is yet to call the function
            codes += [each.__code__ for each in contents if type(each) is FunctionType]
        return next((code for code in codes if code in self._deferred), None)


def unstarted_body(result: Any) -> CodeType | None:
    """Return the code of a coroutine, generator or generator-based context manager that has not started.

    A generator expression does not count, because it is the usual way to return an iterator over a finished result.
    """
    if issubclass(type(result), _GeneratorContextManagerBase):
        result = result.gen
    if (code := _unfinished(result)) is None or code.co_name == "<genexpr>":
        return None
    frame = getattr(result, f"{_PREFIXES[type(result)]}_frame")
    # Python 3.11 has no ``getasyncgenstate``. A frame that has not started is still on the line of its definition.
    is_suspended = getattr(result, f"{_PREFIXES[type(result)]}_suspended", frame.f_lineno != code.co_firstlineno)
    return None if is_suspended else code


def is_pending_future(result: Any) -> bool:
    """True for a task or a future, of asyncio or of a pool, that is not done."""
    futures = *_if_imported("concurrent.futures", "Future"), *_if_imported("asyncio", "Future")
    return issubclass(type(result), futures) and not result.done()


def discard(result: Any) -> None:
    """Keep a refused result from running, and from warning that it was never awaited."""
    if type(result) in (CoroutineType, GeneratorType):
        result.close()
    elif is_pending_future(result):
        result.cancel()


def _if_imported(module_name: str, *names: str) -> tuple[type, ...]:
    """Return these classes of a module, if the program has imported it. ``dlm run`` must not pay for the import."""
    module = sys.modules.get(module_name)
    return tuple(getattr(module, name) for name in names if hasattr(module, name))


def _unfinished(value: object) -> CodeType | None:
    prefix = _PREFIXES.get(type(value))
    is_unfinished = prefix is not None and getattr(value, f"{prefix}_frame") is not None
    return getattr(value, f"{prefix}_code") if is_unfinished else None


def _may_run_later(result: object) -> bool:
    """True if the caller can drive the result. Other results are data, which need no search."""
    protocols = "__next__", "__anext__", "__aiter__", "__await__", "__enter__", "__aenter__"
    is_lazy_iterable = hasattr(type(result), "__iter__") and not hasattr(type(result), "__len__")
    return is_lazy_iterable or any(hasattr(type(result), name) for name in protocols)


def _search(start: object, neighbours: Callable[[Any], Iterable[object]]) -> list[Any]:
    """Return the objects that can be reached from ``start``, the nearest first."""
    found, level = {id(start): start}, [start]
    for _ in range(MAX_DEPTH):
        new = (each for value in level for each in neighbours(value) if id(each) not in found)
        level = list(islice(new, MAX_OBJECTS - len(found)))
        found |= {id(each): each for each in level}
    return list(found.values())


def _contents(value: object) -> list[object]:
    """The search stops at objects that lead to the rest of the program, such as other calls of the function."""
    shared = FunctionType, type, ModuleType, *_if_imported("asyncio", "Future", "AbstractEventLoop")
    return [] if issubclass(type(value), shared) else gc.get_referents(value)


def _wrapped_by(layer: Any) -> Iterator[object]:
    """Yield the callables to which a callable may pass on its call."""
    kind = type(layer)
    if kind is MethodType:
        yield layer.__func__
    elif issubclass(kind, functools.partial):
        yield layer.func
    elif kind is FunctionType and "__wrapped__" in vars(layer):
        yield vars(layer)["__wrapped__"]
    elif kind is FunctionType:
        yield from (each for each in _closure(layer) if callable(each) and not _is_sibling(each, layer))
    elif callable(layer) and not issubclass(kind, type):
        yield inspect.getattr_static(kind, "__call__")
        for part in gc.get_referents(layer):
            yield from filter(callable, list(part.values()) if type(part) is dict else [part])


def _closure(function: FunctionType) -> Iterator[object]:
    for cell in function.__closure__ or ():
        with suppress(ValueError):  # the variable has no value yet
            yield cell.cell_contents


def _globals(function: FunctionType) -> Iterator[object]:
    return map(function.__globals__.get, function.__code__.co_names)


def _is_sibling(other: object, function: FunctionType) -> bool:
    """True for a helper that is defined in the same scope. A decorator gets its function as an argument instead."""
    return type(other) is FunctionType and _scope(other) == _scope(function)


def _scope(function: FunctionType) -> tuple[str, str]:
    return function.__code__.co_filename, function.__code__.co_qualname.rpartition(".")[0]
