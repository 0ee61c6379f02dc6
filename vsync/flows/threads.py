"""The driver of flows for programs with threads; see ``vsync.flows.flow``."""

from __future__ import annotations

import threading
from collections.abc import Callable

from vsync.flows.flow import CANCEL_SCOPE, Flow, run
from vsync.flows.janitor import janitor
from vsync.ipc.reply import Signal, ring, wait_until
from vsync.ipc.thread_start import start_thread


class ThreadDriver:
    """A ``Driver`` that blocks the calling thread."""

    blocks = True

    def __init__(self) -> None:
        janitor.start()
        self.later = janitor.later

    async def wait(
        self,
        ready: Callable[[], object],
        timeout: float | None,
        *signals: Signal,
        on_cancel: Callable[[], None] | None = None,
    ) -> bool:
        if (scope := CANCEL_SCOPE.get()) is not None:
            ready, signals = scope.extend(self.owner(), ready, signals)
        return wait_until(ready, timeout, *signals)

    def owner(self) -> object:
        return threading.current_thread()

    def usable(self) -> bool:
        return True

    def spawn(self, flow: Callable[[], Flow[None]]) -> None:
        start_thread(lambda: run(flow()))

    def call_soon(self, function: Callable[[], object]) -> None:
        function()

    def worker(self, name: str, step: Callable[[], float | None]) -> Callable[[], None]:
        return _Worker(name, step).wake


class _Worker:
    """A thread that exists while ``step`` has work. The janitor starts it, as that takes mutexes."""

    def __init__(self, name: str, step: Callable[[], float | None]) -> None:
        self._name = name
        self._step = step
        self._later = janitor.later
        self._bell = threading.Lock()  #: free if ``step`` has to run
        self._running = False

    def wake(self) -> None:
        ring(self._bell)
        if not self._running:
            self._later(self._start)

    def _start(self) -> None:
        if not self._running and self._bell.acquire(blocking=False):
            self._running = True
            try:
                threading.Thread(target=self._run, name=self._name, daemon=True).start()
            except RuntimeError:  # the process may have no more threads: the next ``wake`` tries again
                self._running = False
                if threading.main_thread().is_alive():  # at exit, Python 3.12 refuses every thread
                    raise

    def _run(self) -> None:
        try:
            while (rest := self._step()) is not None:
                self._bell.acquire(timeout=rest)
        finally:
            self._running = False
            self._later(self._start)  # if it was woken meanwhile
