"""Shows simulated time on the lease pages, which clients read in this process and in others.

Each page shows the cluster's clock, by which sessions measure hold limits. That clock is far ahead of the real one,
because some code, such as the guard of ``dlm run``, compares deadlines with the real clock.

The clock may jump between a client's reads of its lease and of the time. So the page shows a deadline far ahead
while the simulated lease lasts, and one long ago from the moment that it expires.

A kept lock stays valid for its keep time beyond that moment, even if its node is down. So the page also shows how
long ago the lease expired, and is updated after the session has closed.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Callable
from dataclasses import dataclass, field

from vsync.helpers.clock import boot_us
from vsync.ipc.lease_page import SIMULATED_CLOCK, overdue_word
from vsync.ipc.sessions import Session

FAR_US = 86_400_000_000


@dataclass(slots=True)
class _Page:
    descriptor: int  #: a duplicate, because the node closes its own together with the session
    opened: int
    lease: tuple[int, int] | None = None  #: as published
    deadlines: dict[int, int] = field(default_factory=dict)  #: by generation: the latest one
    overdue: dict[int, int] = field(default_factory=dict)  #: by generation: as published


class SimulatedPages:
    """The lease pages of all nodes. Times are µs of the simulator's clock, which ``now`` returns."""

    def __init__(self, now: Callable[[], int]) -> None:
        self._now = now
        self._origin = boot_us() + 7 * FAR_US  #: what the pages show at the time 0
        self._longest_keep = 0
        self._pages: dict[Session, _Page] = {}
        self._closed: set[Session] = set()

    @property
    def has_closed(self) -> bool:
        """True if a node has closed a session, whose client may want to resume locks."""
        return bool(self._closed)

    def note_keep_time(self, keep: int) -> None:
        """Remember a node's keep time. A lock retains its own if the setting is lowered."""
        self._longest_keep = max(self._longest_keep, keep)

    def session_opened(self, session: Session) -> None:
        """Begin to update the page of a session."""
        assert session.page is not None
        page = self._pages[session] = _Page(os.dup(session.page.fileno()), self._now())
        self._publish_times(page)

    def session_closed(self, session: Session) -> None:
        """Leave the page to ``publish_closed``."""
        if session in self._pages:
            self._closed.add(session)

    def publish(self, session: Session, generation: int, deadline: int) -> bool:
        """Update the page of an open session. Return True if a lock may have become valid or invalid."""
        if (page := self._pages.get(session)) is None:
            return False
        # A lock may be resumed before the session's first lease, but not before the session was opened.
        page.deadlines[generation] = max(deadline, page.deadlines.get(generation, page.opened))
        is_news, before, now = self._publish_times(page), page.lease, self._now()
        far = self._origin + (now // FAR_US + 2) * FAR_US
        page.lease = generation, far if now < deadline else min(deadline, 1)
        if page.lease != before:
            session.lease(*page.lease)
        return before is not None and (is_news or page.lease != before)

    def publish_closed(self) -> None:
        """Update the pages of closed sessions, because a client gives up a suspended lock by this clock."""
        for session in self._closed:
            self._publish_times(self._pages[session])

    def forget(self, session: Session) -> None:
        """Stop updating the page of a session."""
        self._closed.discard(session)
        if (page := self._pages.pop(session, None)) is not None:
            os.close(page.descriptor)

    def close(self) -> None:
        """The cluster has stopped permanently, so its remaining kept locks expire."""
        for session, page in self._pages.copy().items():
            for generation in page.deadlines:
                _write(page, overdue_word(generation), self._longest_keep)
            self.forget(session)

    def _publish_times(self, page: _Page) -> bool:
        now, is_news = self._now(), False
        _write(page, SIMULATED_CLOCK, self._origin + now)
        for generation, deadline in page.deadlines.items():
            overdue = min(max(0, now - deadline), self._longest_keep)
            if overdue != page.overdue.get(generation, 0):
                _write(page, overdue_word(generation), overdue)
                page.overdue[generation], is_news = overdue, True
        return is_news


def _write(page: _Page, word: int, value: int) -> None:
    os.pwrite(page.descriptor, struct.pack("=Q", value), 8 * word)
