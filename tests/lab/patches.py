"""Replaces names within single modules of the product, so that all other code keeps the real ones."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from types import ModuleType
from typing import Any

Patches = Mapping[tuple[ModuleType, str], object]


class Altered:
    """A module with some other functions."""

    def __init__(self, module: ModuleType, **functions: Any) -> None:
        vars(self).update(functions, _module=module)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._module, name)


@contextmanager
def patched(patches: Patches) -> Iterator[None]:
    """While this context lasts, the names have these values."""
    before = {place: getattr(*place) for place in patches}
    try:
        for place, value in patches.items():
            setattr(*place, value)
        yield
    finally:
        for place, value in before.items():
            setattr(*place, value)
