"""The conflicts that this host has found among its seeds, or that other hosts have found with it."""

from __future__ import annotations

import threading
import time
from typing import get_args

from vsync.helpers.logs import get_logger
from vsync.types.status.node import ConflictKind, ConflictRow

SHOWN_S = 30.0  #: a host repeats a conflict every few seconds for as long as it lasts
MOST_ROWS = 64

_log = get_logger("vsync.seeds")


def is_kind(value: object) -> bool:
    """True for a ``ConflictKind``."""
    return value in get_args(ConflictKind)


class ConflictBoard:
    """Thread-safe. ``rows`` never waits, because the ring's thread calls it."""

    def __init__(self) -> None:
        self._noted: dict[tuple[str, ConflictKind], float] = {}  # replaced, and never changed
        self._lock = threading.Lock()

    def note(self, address: str, kind: ConflictKind) -> None:
        """Show the conflict with the node at this address, and log it if it is new."""
        with self._lock:
            current = self._current()
            is_new = (address, kind) not in current
            if is_new and len(current) >= MOST_ROWS:
                return
            self._noted = current | {(address, kind): time.monotonic()}
        if is_new:
            _log.error("second_cluster", address=address, kind=kind, remedy="run vsync check")

    def rows(self) -> list[ConflictRow]:
        """Return them for the status."""
        return [{"address": address, "kind": kind} for address, kind in sorted(self._current())]

    def _current(self) -> dict[tuple[str, ConflictKind], float]:
        now = time.monotonic()
        return {key: noted for key, noted in self._noted.items() if now - noted < SHOWN_S}
