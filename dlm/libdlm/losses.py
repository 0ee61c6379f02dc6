"""Finds the losses of a ``Lockspace`` that no push reports: a node that is stopped or cut off cannot send one."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from dlm.client.session.any_handle import POLL_S

if TYPE_CHECKING:
    from threading import RLock

    from dlm.client.session.session import Session
    from dlm.libdlm.lock import CallbackLock


LAG_US = 250_000  #: a grant may come before its lease; for so long that is no loss


class LeaseWatch:
    """Lets ``on_lost`` be called when the lease runs out. While the lease is valid, a look visits no lock."""

    def __init__(self, session: Session, guard: RLock, locks: Mapping[int, CallbackLock]) -> None:
        self._session = session
        self._guard = guard
        self._locks = locks
        self._generation = 0  #: no lock of an earlier generation is left to report
        self._fresh: dict[int, int] = {}  #: locks that were granted without a lease, and until when it may lag
        self._closed = False
        self._wake = session.driver.worker("dlm-lease", self._look)
        session.changed.listeners.add(self._wake)

    def granting(self, lock: CallbackLock, generation: int) -> None:
        """Call this under the guard before a grant completes, so that an eviction is reported ahead of it."""
        self._evict_before(generation)
        published, deadline = self._session.lease()
        now = self._session.clock_us()
        if not lock.fence and (published < generation or now >= deadline):
            self._fresh[lock.serial] = now + LAG_US
        self._wake()

    def close(self) -> None:
        """Stop watching."""
        self._closed = True
        self._session.changed.listeners.discard(self._wake)
        self._wake()

    def _evict_before(self, generation: int) -> None:
        if generation > self._generation:
            self._generation = generation
            for lock in self._locks.values():
                if lock.fence and lock.generation < generation:
                    lock.mark_lost("evicted")

    def _look(self) -> float | None:
        """Report what is lost. Return the seconds until the next look, or ``None`` if there is nothing to watch."""
        session = self._session
        with self._guard:
            if self._closed or session.closed or not self._locks:
                return None
            generation, deadline = session.lease()
            now = session.clock_us()
            self._evict_before(generation)
            if generation == self._generation and now < deadline:
                self._fresh.clear()
                return session.lease_rest_s()
            self._fresh = {serial: until for serial, until in self._fresh.items() if now < until}
            for lock in self._locks.values():
                if lock.serial not in self._fresh and lock.loss_now() == "lease":
                    # A node that ends a session says so in the lease first, then in a frame.
                    lock.report_loss("daemon_gone" if session.lease() == (0, 0) else "lease")
            return POLL_S if any(lock.watched for lock in self._locks.values()) else None
