"""The exporter's only contact with the daemon."""

from __future__ import annotations

import threading
import time

from vsync.client.probe import Probe, probe

KEEP_S = 1.0
TIMEOUT_S = 2.0


class Reader:
    """Asks for the status when it is wanted, and at most once a second however many threads want it."""

    def __init__(self, url: str | None) -> None:
        self._url = url
        self._mutex = threading.Lock()
        self._last: Probe | None = None
        self._until = 0.0

    def read(self) -> Probe:
        """Return the status, or why there is none."""
        with self._mutex:
            if self._last is None or time.monotonic() >= self._until:
                self._last = probe(self._url, name="vsync metrics", timeout=TIMEOUT_S)
                self._until = time.monotonic() + KEEP_S  # from the end, so that those who waited share a timeout
            return self._last
