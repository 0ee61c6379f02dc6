"""Writes in the background, for a thread that must not wait for a disk."""

from __future__ import annotations

import os
import threading
from collections.abc import Callable


class LatestWriter:
    """Calls ``write`` in a thread that exists while there is work. Newer content replaces content that waits.

    ``write`` handles its own errors. One thread calls ``put`` and ``finish``.
    """

    def __init__(self, write: Callable[[bytes], object], thread_name: str) -> None:
        self._write, self._thread_name = write, thread_name
        self._mutex = threading.Lock()
        self._waiting: bytes | None = None
        self._thread: threading.Thread | None = None
        self._pid = os.getpid()

    def put(self, content: bytes) -> None:
        """Have this written."""
        with self._mutex:
            self._waiting = content
            if self._thread is None:
                self._thread = threading.Thread(target=self._work, name=self._thread_name, daemon=True)
                try:
                    self._thread.start()
                except RuntimeError:  # no thread is available; the next ``put`` or ``finish`` writes
                    self._thread = None

    def finish(self) -> None:
        """Return when the latest content is written. A forked child leaves that to its parent."""
        if os.getpid() == self._pid:
            if (thread := self._thread) is not None:
                thread.join()
            self._work()

    def _work(self) -> None:
        while True:
            with self._mutex:
                content, self._waiting = self._waiting, None
                if content is None:
                    self._thread = None
                    return
            self._write(content)
