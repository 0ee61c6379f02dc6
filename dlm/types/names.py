"""The names of locks: programs may give text or bytes; the lock manager has bytes."""

from __future__ import annotations

from collections.abc import Mapping
from types import MappingProxyType

MAX_TOGETHER = 128  #: names in one multi-lock
HIDDEN = "in a lockspace you may not see"  #: stands in the place of a name
NO_NAMES: Mapping[int, str] = MappingProxyType({})  #: of nodes, by their ids: a text then has the ids


def name_bytes(name: str | bytes) -> bytes:
    """Return a name in bytes; text becomes UTF-8. Raises ``TypeError`` for anything else."""
    if type(name) is str or isinstance(name, str):  # the usual case needs no call
        return name.encode("utf-8", "surrogateescape")  # as in arguments and file names that are not UTF-8
    if isinstance(name, bytes):
        return name
    raise TypeError(f"a lock name must be str or bytes, not {type(name).__name__}")


def name_text(name: bytes) -> str:
    """Return a name as text, for people and JSON. Bytes that are not UTF-8 appear as ``\\xff``."""
    return name.decode(errors="backslashreplace")
