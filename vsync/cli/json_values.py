"""The keys and values of a dictionary as JSON. What JSON cannot express is an object with a single tag::

    {"$bytes": "00ff"}          bytes, in hexadecimal
    {"$map": [[KEY, VALUE]]}    a dict that has other keys than text, or that would look like a tag
    {"$msgpack": "cb7ff8…"}     anything else, such as NaN or a timestamp

So whatever a command prints can be given to another one, and means the same.
"""

from __future__ import annotations

import json
import math
from typing import Any

import msgpack

BYTES, MAP, MSGPACK = TAGS = "$bytes", "$map", "$msgpack"


def to_json(value: Any) -> Any:
    """Return what ``json.dumps`` takes for a stored key or value."""
    kind = type(value)
    if kind is list:
        return list(map(to_json, value))
    if kind is dict and all(type(key) is str for key in value) and not _is_tagged(value):
        return dict(zip(value, map(to_json, value.values()), strict=True))
    if kind is dict:
        return {MAP: [[to_json(key), to_json(each)] for key, each in value.items()]}
    if kind is bytes:
        return {BYTES: value.hex()}
    is_plain = value is None or kind in (str, int, bool) or (kind is float and math.isfinite(value))
    return value if is_plain else {MSGPACK: msgpack.packb(value).hex()}


def from_json(data: str | bytes) -> Any:
    """Reverse ``to_json`` and ``json.dumps``. Raises ``ValueError``."""
    try:
        return json.loads(data, object_hook=_untagged, parse_float=_finite, parse_constant=_finite)
    except RecursionError:
        raise ValueError("it is nested too deeply") from None


def _finite(text: str) -> float:
    if not math.isfinite(number := float(text)):
        raise ValueError(f"{text[:30]} is not a finite number")
    return number


def _is_tagged(value: dict[Any, Any]) -> bool:
    return len(value) == 1 and next(iter(value)) in TAGS


def _untagged(value: dict[str, Any]) -> Any:
    if not _is_tagged(value):
        return value
    ((tag, content),) = value.items()
    try:
        if tag == MAP:
            return dict(content)
        data = bytes.fromhex(content)
        return data if tag == BYTES else msgpack.unpackb(data, strict_map_key=False)
    except (TypeError, ValueError):
        form = "a list of [KEY, VALUE] pairs" if tag == MAP else "hexadecimal digits in quotes"
        raise ValueError(f'"{tag}" needs {form}') from None
