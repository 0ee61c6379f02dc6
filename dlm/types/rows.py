"""The base of what programs are shown: made from the rows of a node's reply, and written as JSON."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import MISSING, Field, dataclass, fields
from enum import Enum
from functools import cache
from operator import attrgetter
from types import NoneType
from typing import (
    TYPE_CHECKING,
    Any,
    ClassVar,
    TypeVar,
    cast,
    dataclass_transform,
    get_args,
    get_origin,
    get_type_hints,
)

from dlm.types.names import name_text

if TYPE_CHECKING:
    from typing import Self


WHOLE_ROW = ""  #: the key of a field that is made from the same row, not from a value in it
_AS_IN_JSON = frozenset({bool, float, int, str, NoneType})

T = TypeVar("T")


@dataclass_transform(frozen_default=True)
def frozen_row(cls: type[T]) -> type[T]:
    """Like ``dataclass(frozen=True, slots=True)``, but faster to import.

    ``dataclass`` compiles the source of each method, which every short program would pay for. So ``__eq__`` is a
    closure here, with the same results.
    """
    made: Any = dataclass(frozen=True, slots=True, eq=False, unsafe_hash=True)(cls)
    values = attrgetter(*(field.name for field in fields(made) if field.compare))

    def __eq__(self: object, other: object) -> Any:
        return values(self) == values(other) if type(other) is type(self) else NotImplemented

    made.__eq__ = __eq__
    return cast(type[T], made)


class Row:
    """Base of dataclasses whose fields are converted by their type.

    In a node's reply modes are names, text may be bytes, and times are in microseconds; a ``float`` has seconds. In
    JSON modes and names are text.
    """

    __slots__ = ()

    __dataclass_fields__: ClassVar[dict[str, Field[Any]]]
    _keys: ClassVar[Mapping[str, str]] = {}  #: the key of a field in the reply, where it is not the field's name

    @classmethod
    def _read(cls, row: Mapping[str, Any]) -> Self:
        """Make one from a row. Where it has no value the field gets its default, or an empty value."""
        get = row.get
        return cls(*[
            empty if (value := get(key) if key else row) is None else convert(value)
            for _, key, convert, empty in cls._columns()
        ])  # fmt: skip

    @classmethod
    def _from_row(cls, row: Mapping[str, Any]) -> Self:
        """Make one from a row of the node's reply."""
        return cls._read(row)

    def to_json(self) -> dict[str, Any]:
        """Return this record as a JSON-serializable dictionary, with modes and names as strings."""
        found = {}
        for field, key, _, _ in self._columns():
            value = getattr(self, field)
            if key:
                found[field] = value if type(value) in _AS_IN_JSON else _plain(value)
            else:
                found.update(value.to_json())
        return found

    @classmethod
    @cache
    def _columns(cls) -> list[tuple[str, str, Callable[[Any], Any], Any]]:
        """For each field its name, its key in the reply, how to convert a value, and what stands for none."""
        types, found = get_type_hints(cls), []
        for field in fields(cls):
            convert, empty = _converter(types[field.name])
            empty = empty if field.default is MISSING else field.default
            found.append((field.name, cls._keys.get(field.name, field.name), convert, empty))
        return found


def _converter(kind: Any) -> tuple[Callable[[Any], Any], Any]:
    """How to convert a value to this type, and what stands for none."""
    parts = get_args(kind)
    if NoneType in parts:
        return _converter(next(part for part in parts if part is not NoneType))[0], None
    if get_origin(kind) is tuple:
        convert, _ = _converter(parts[0])
        return (lambda values: tuple(map(convert, values))), ()
    if issubclass(kind, Row):
        return (lambda value: value if isinstance(value, kind) else kind._from_row(value)), None
    if issubclass(kind, Enum):
        return kind.__members__.__getitem__, None
    return _PLAIN[kind], kind()


_PLAIN: dict[type, Callable[[Any], Any]] = {
    bool: bool,
    bytes: lambda value: value if isinstance(value, bytes) else str(value).encode(),
    float: lambda microseconds: microseconds / 1e6,
    int: int,
    str: lambda value: name_text(value) if isinstance(value, bytes) else str(value),
}


def _plain(value: Any) -> Any:
    """A value as JSON has it."""
    if isinstance(value, Row):
        return value.to_json()
    if isinstance(value, tuple):
        return [_plain(one) for one in value]
    if isinstance(value, Enum):
        return value.name
    return name_text(value) if isinstance(value, bytes) else value
