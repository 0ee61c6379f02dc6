"""Pickle cores, with their closures, for use in the same process. That is much faster than a deep copy."""

from __future__ import annotations

import io
import itertools
import pickle
from functools import cache, partial
from types import CellType, FunctionType, GeneratorType
from typing import Any

_CACHED = type(cache(len))
_CLOSURES: list[FunctionType] = []


def frozen(value: Any) -> bytes:
    """Return bytes of which ``pickle.loads`` makes a copy."""
    _Pickler(file := io.BytesIO()).dump(value)
    return file.getvalue()


class _Pickler(pickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        if type(value) is GeneratorType and value.gi_frame is None:  # a job that has ended
            return iter, ((),)
        if type(value) is itertools.count:  # Python 3.14 pickles none
            return itertools.count, (int(repr(value).removeprefix("count(").removesuffix(")")),)
        if type(value) is _CACHED and type(value.__wrapped__) is partial:  # the copy needs no cache
            return partial, (value.__wrapped__,)
        if type(value) is FunctionType and "<" in value.__qualname__:
            _CLOSURES.append(value)
            return _closure, (len(_CLOSURES) - 1, *(cell.cell_contents for cell in value.__closure__ or ()))
        return NotImplemented


def _closure(number: int, *contents: Any) -> FunctionType:
    like = _CLOSURES[number]
    return FunctionType(like.__code__, like.__globals__, None, like.__defaults__, tuple(map(CellType, contents)))
