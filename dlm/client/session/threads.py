"""The driver of flows for programs with threads; see ``dlm.client.session.flows``."""

from __future__ import annotations

import functools
import itertools
import os
import threading
from collections.abc import Callable

from dlm.client.session.flows import CANCEL_SCOPE, Flow, Owner, run
from dlm.client.session.janitor import janitor
from dlm.client.session.owners.contexts import ThreadOwners
from dlm.client.session.owners.surroundings import spawned_greenlet
from dlm.client.session.with_blocks import sweep_blocks
from dlm.errors import ForkedProcess
from vsync.ipc.reply import Signal, ring, wait_until
from vsync.ipc.thread_start import start_thread


class ThreadDriver:
    """A ``Driver`` that blocks the calling thread."""

    blocks = True

    def __init__(self) -> None:
        janitor.start()
        self.later = janitor.later
        self._pid = os.getpid()
        self._numbers = itertools.count(1)
        self._thread = threading.local()
        self._patched: threading.local | None = None

    async def wait(self, ready: Callable[[], object], timeout: float | None, *signals: Signal) -> bool:
        if (scope := CANCEL_SCOPE.get()) is not None:
            ready, signals = scope.extend(self.owner(), ready, signals)
        return wait_until(ready, timeout, *signals)

    def owner(self) -> Owner:
        local = self._thread if threading.local is type(self._thread) else self._local_after_patch()
        known: Owner | ThreadOwners | None = getattr(local, "owners", None)
        if known is None:
            is_main = threading.get_ident() == threading.main_thread().ident  # it belongs to no pool
            known = local.owners = Owner(next(self._numbers)) if is_main else ThreadOwners(self._numbers)
        return known if type(known) is Owner else known.current()  # type: ignore[union-attr]

    def _local_after_patch(self) -> threading.local:
        """gevent or eventlet has patched ``threading`` since the client connected, so greenlets are threads now."""
        if spawned_greenlet() is None:
            return self._thread  # it may have locks from before the patch
        if self._patched is None:
            self._patched = threading.local()
        return self._patched

    def callers(self) -> Callable[[], object]:
        return _thread_tokens(threading.local)

    def usable(self) -> bool:
        if os.getpid() != self._pid:  # after ``os.fork`` the client has a new driver
            raise ForkedProcess(
                "this process was forked without Python's hooks; "
                "uWSGI needs --py-call-uwsgi-fork-hooks (since 2.0.21) or --lazy-apps"
            )
        sweep_blocks()
        return True

    def spawn(self, flow: Callable[[], Flow[None]]) -> None:
        start_thread(lambda: run(flow()))

    def call_soon(self, function: Callable[[], object]) -> None:
        function()

    def worker(self, name: str, step: Callable[[], float | None]) -> Callable[[], None]:
        return _Worker(name, step).wake

    def call_back(self, callback: Callable[[], object], then: Callable[[], object]) -> None:
        try:
            callback()
        except SystemExit as error:  # it would end this thread, and the other callbacks with it
            raise RuntimeError("sys.exit() in a callback thread cannot exit the program; use os._exit()") from error
        except KeyboardInterrupt as error:  # raised by the callback, as no signal handler runs in this thread
            raise RuntimeError("KeyboardInterrupt in a callback thread cannot stop the program") from error
        then()


@functools.cache
def _thread_tokens(local: type[threading.local]) -> Callable[[], object]:
    """The function costs a request no Python call. gevent may replace ``local`` at any time before a session."""
    return functools.partial(getattr, local(), "__dict__")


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
