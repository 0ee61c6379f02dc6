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

import re
from collections.abc import Callable
from typing import Any

import msgpack

from vsync.errors import ConfigError

_ADDRESS = re.compile(r"(?:\[([^\]\s]+)\]|([^\s:\[\]]+)):([0-9]{1,5})")
_COUNTS = 1 << 64
_FEW = 4  #: a shorter list is checked faster value by value
COUNT = range(_COUNTS)
PAIR = (COUNT, COUNT)  #: such as a ring id, or a member


def fits(value: Any, shape: Any) -> bool:
    """True if the value has this shape."""
    kind, found = type(shape), type(value)
    if kind is tuple:
        return found in (tuple, list) and _row_fits(value, shape)
    if kind is list:
        return found in (tuple, list) and _all_fit(value, *shape)
    if kind is range:
        return found is int and value in shape
    if kind is dict:
        return found is dict and all(key in value and fits(value[key], inner) for key, inner in shape.items())
    if kind is type:
        return found is shape
    return value is None if shape is None else bool(shape(value))


def _all_fit(values: Any, shape: Any) -> bool:
    """A long list is checked by columns, which needs no call for most values."""
    kind = type(shape)
    if len(values) > _FEW:
        if kind is type:
            return {*map(type, values)} == {shape}
        if kind is range:
            return {*map(type, values)} == {int} and all(map(shape.__contains__, {*values}))
        if kind is tuple and ... not in shape:
            are_rows = {*map(type, values)} <= {tuple, list} and {*map(len, values)} == {len(shape)}
            return are_rows and all(map(_all_fit, zip(*values, strict=True), shape))
        if callable(shape):
            return all(map(shape, values))
    return _row_fits(values, [shape] * len(values))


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


def parse_address(text: str) -> tuple[str, int]:
    """``"10.0.0.1:7410"`` or ``"[::1]:7410"`` as (host, port). Raises ``ConfigError``."""
    found = _ADDRESS.fullmatch(text)
    if found is not None and 1 <= int(found[3]) <= 65535:
        return found[1] or found[2], int(found[3])
    if scheme := re.match(r"\w+://", text):
        remedy = f": omit {scheme[0]}"
    elif "," in text:
        remedy = ": specify each address separately"
    elif re.search(r"\s", text):
        remedy = ": remove the whitespace"
    elif found is not None:
        remedy = ": a port is a number from 1 to 65535"
    elif text.count(":") > 1 and "[" not in text and "." not in text.partition(":")[0]:
        raise ConfigError(f"address {text!r}: put an IPv6 address in brackets, as in [::1]:7410")
    else:
        remedy = ", as in 127.0.0.1:7410"
    raise ConfigError(f"address {text!r} is not host:port{remedy}")
