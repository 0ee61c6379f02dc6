"""Coroutine functions that do a part of their work when they are called, before anything awaits the result."""

from __future__ import annotations

import functools
from collections.abc import Callable
from types import FunctionType, MethodType
from typing import Any, TypeVar, cast

F = TypeVar("F", bound=Callable[..., Any])


class _Intercepted(functools.partial[Any]):
    """It is a ``partial``, because ``inspect.iscoroutinefunction`` looks through one.

    Schedulers rely on that function to decide whether they await a call.
    """

    # ``unittest.mock`` drops ``self`` from the signature of a method only if the class has a function there.
    __class__ = FunctionType  # type: ignore[assignment]
    _interceptor: Callable[..., Any]

    def __getattr__(self, name: str) -> Any:
        return getattr(self.func, name)  # the other attributes of a function, such as ``__code__``

    def __get__(self, instance: object, owner: type | None = None) -> Any:
        return self.func if instance is None else MethodType(self, instance)

    def __call__(self, /, *args: Any, **kwargs: Any) -> Any:
        return self._interceptor(self.func, *args, **kwargs)


def intercepted(method: F, interceptor: Callable[..., Any]) -> F:
    """Return a method that looks like ``method``, but calls ``interceptor(method, self, *args, **kwargs)``."""
    wrapper = _Intercepted(method)
    wrapper._interceptor = interceptor
    return cast(F, functools.update_wrapper(wrapper, method))
