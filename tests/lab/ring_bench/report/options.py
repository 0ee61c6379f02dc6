"""The options of a bench."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass

Tell = Callable[[str], None]  #: is called with the progress, as text


@dataclass(frozen=True, slots=True)
class Options:
    """What to measure: ``only`` these rows, and on which transports. All, if it is empty."""

    only: Sequence[str] = ()
    transports: Sequence[str] = ()
    rounds: int = 5
    peers: bool = False
    full: bool = False

    def wants(self, *whats: str) -> bool:
        """True if any of these rows is to be measured."""
        return not self.only or any(what in self.only for what in whats)
