"""What is open during a ``with`` and has several parts."""

from __future__ import annotations

from abc import ABC, abstractmethod
from contextlib import ExitStack
from typing import Self


class Opened(ABC):
    """A context manager. If one of its parts cannot be opened, those before it are closed."""

    @abstractmethod
    def _open(self, stack: ExitStack) -> None:
        """Open the parts; ``stack`` closes them."""

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            self._open(stack)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_: object) -> None:
        self._stack.close()
