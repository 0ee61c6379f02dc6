"""What locks add to the driver for threads: owners and callbacks."""

from __future__ import annotations

import functools
import itertools
import os
import threading
from collections.abc import Callable

from dlm.client.session.flows import Owner
from dlm.client.session.owners.contexts import ThreadOwners
from dlm.client.session.owners.surroundings import spawned_greenlet
from dlm.client.session.with_blocks import sweep_blocks
from dlm.errors import ForkedProcess
from vsync.flows.threads import ThreadDriver


class ThreadLockDriver(ThreadDriver):
    """A ``LockDriver`` that blocks the calling thread."""

    def __init__(self) -> None:
        super().__init__()
        self._pid = os.getpid()
        self._numbers = itertools.count(1)
        self._thread = threading.local()
        self._patched: threading.local | None = None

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
