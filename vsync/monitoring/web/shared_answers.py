"""The daemon's answers, shared by all viewers. Their number does not matter to it; without any it is not asked."""

from __future__ import annotations

import threading
from collections.abc import Callable
from dataclasses import dataclass

from vsync.helpers.clock import boot_us
from vsync.monitoring.extension import Question, Row
from vsync.monitoring.web.monitor import Monitor

SNAPSHOT_US = 1_000_000  #: between two snapshots
SEARCH_US = 250_000  #: between any search and a new one
REPEAT_US = 2_000_000  #: between any search and a repeated one
UNWATCHED_US = 2_500_000  #: then a search is forgotten


@dataclass(slots=True)
class _Search:
    wanted: int  #: when a viewer last asked for it
    taken: int = 0
    page: Row | None = None


class SharedAnswers:
    """For any number of threads. Each result has its age."""

    def __init__(self, monitor: Monitor, clock: Callable[[], int] = boot_us) -> None:
        self._monitor, self._clock = monitor, clock
        self._asking, self._searching = threading.Lock(), threading.Lock()
        self._snapshot: Row = {}
        self._asked = self._searched = -REPEAT_US
        self._searches: dict[Question, _Search] = {}

    def state(self) -> Row:
        """Return the latest snapshot."""
        with self._asking:
            if self._clock() - self._asked >= SNAPSHOT_US:
                self._snapshot = self._monitor.snapshot()
                self._asked = self._clock()
            taken = self._snapshot["taken_us"]
            return {**self._snapshot, "age_ms": None if taken is None else (self._clock() - taken) // 1000}

    def names(self, query: Question) -> Row:
        """Return the latest result of a search or the view of one lock, or ``pending``.

        All of them take turns: new ones, then the oldest.
        """
        if not self._searching.acquire(timeout=SEARCH_US / 1e6):
            return {"pending": True}
        try:
            now = self._clock()
            self._searches = {key: each for key, each in self._searches.items() if now - each.wanted < UNWATCHED_US}
            own = self._searches.setdefault(query, _Search(now))
            due, search = min(self._searches.items(), key=lambda item: item[1].taken)
            if now - self._searched >= (SEARCH_US if search.page is None else REPEAT_US):
                search.page = self._monitor.answer(due)
                search.taken = self._searched = self._clock()
            own.wanted = self._clock()
            return (
                {"pending": True} if own.page is None else {**own.page, "age_ms": (own.wanted - own.taken) // 1000}
            )
        finally:
            self._searching.release()
