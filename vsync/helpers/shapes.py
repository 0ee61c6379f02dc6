"""Check that a value from a peer or a file has the shape that its reader expects. Pure.

| shape | what fits |
|---|---|
| ``int``, ``bytes``, … | a value of exactly this type |
| ``None`` | ``None`` |
| ``range(6)`` | an ``int`` in it |
| ``(a, b)`` | an array of these two |
| ``(a, b, ...)`` | an array that begins with them |
| ``[a]`` | an array of any number of these |
| ``{"key": a}`` | a map that has at least this key |
| a function | a value for which it returns true |
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import msgpack

_COUNTS = 1 << 64
COUNT = range(_COUNTS)
PAIR = (COUNT, COUNT)  #: such as a ring id, or a member


def fits(value: Any, shape: Any) -> bool:
    """True if the value has this shape."""
    kind, found = type(shape), type(value)
    if kind is tuple:
        return found in (tuple, list) and _row_fits(value, shape)
    if kind is list:
        return found in (tuple, list) and _row_fits(value, shape * len(value))
    if kind is range:
        return found is int and value in shape
    if kind is dict:
        return found is dict and all(key in value and fits(value[key], inner) for key, inner in shape.items())
    if kind is type:
        return found is shape
    return value is None if shape is None else bool(shape(value))


def _row_fits(row: Any, shapes: Any) -> bool:
    if shapes and shapes[-1] is ...:
        row, shapes = row[: len(shapes) - 1], shapes[:-1]
    for value, shape in zip(row, shapes, strict=False):
        if type(value) is shape or (shape is COUNT and type(value) is int and 0 <= value < _COUNTS):
            continue
        if not fits(value, shape):
            return False
    return len(row) == len(shapes)


def either(*shapes: Any) -> Callable[[Any], bool]:
    """Return the shape of values that have one of these."""
    return lambda value: any(fits(value, shape) for shape in shapes)


def unpacked(data: bytes, shape: Any) -> Any:
    """Return the msgpack value in ``data``, with tuples for arrays. Raises ``ValueError`` unless it fits."""
    value = msgpack.unpackb(data, use_list=False)
    if not fits(value, shape):
        raise ValueError("it has an unknown form")
    return value
