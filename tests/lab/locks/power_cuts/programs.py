"""The programs of the storm. Each is a thread with a client of its own."""

from __future__ import annotations

import contextlib
import itertools
import threading
from collections.abc import Callable, Iterator, Sequence

import dlm
from tests.lab.locks.power_cuts.ledger import Ledger

COUNTER = "ids"
PERIOD_S = 86_400
CALL_S = 5
PAUSE_S = 0.02  #: between calls, so that the programs leave CPU time for the daemons
#: What a program may get while its node is down, or has no quorum.
FAILURES = (dlm.NotConnected, dlm.NoQuorum, dlm.LockLost, dlm.LockTimeout)


class Programs:
    """At each node, one program adds to the counter and one runs jobs. Another one reads at each node."""

    store = "facts"
    progress = {"additions": 3, "reads": 1, "jobs": 1}  # noqa: RUF012 - at least, between two crashes that count
    verdict = "no number and no job has repeated, and no confirmed addition is lost"

    def __init__(self, ledger: Ledger) -> None:
        self._ledger = ledger
        self._is_over = threading.Event()
        self._jobs = itertools.count()

    @contextlib.contextmanager
    def running(self, urls: Sequence[str]) -> Iterator[None]:
        """Run the programs during a ``with`` block. Those of the first node ask for kept locks."""
        threads = [
            threading.Thread(target=self._repeat, args=(step, url, url == urls[0] or None), daemon=True)
            for url in urls
            for step in (self.add, self.read, self._run_next_job)
        ]
        for thread in threads:
            thread.start()
        try:
            yield
        finally:
            self._is_over.set()
            for thread in threads:
                thread.join()

    def crash(self) -> None:
        """They survive the daemons."""

    def update(self) -> None:
        """They write to the ledger themselves."""

    def audit(self, url: str) -> None:
        """A lost record stays lost, so one offer of each job at the end finds it."""
        with contextlib.closing(dlm.Client(url)) as locks:
            for job in sorted(self._ledger.started):
                self.offer(locks, job)
            self.read(locks)

    def add(self, locks: dlm.Client) -> None:
        with locks.counter(COUNTER) as counter:
            lowest = self._ledger.begin(1)
            try:
                number = counter.add(timeout=CALL_S)
            except FAILURES as error:
                if not isinstance(error, dlm.LockLost):  # the only error with an unknown outcome
                    self._ledger.refused()
                raise
            self._ledger.added(lowest, number)

    def read(self, locks: dlm.Client) -> None:
        with locks.counter(COUNTER) as counter:
            lowest = self._ledger.begin(0)
            self._ledger.read(lowest, counter.value)

    def offer(self, locks: dlm.Client, job: int) -> None:
        """The clock stands still, so the job is due only if it has no record."""
        locks.once_per(
            f"job/{job}",
            PERIOD_S,
            lambda _: self._ledger.start(job),
            timeout=CALL_S,
            clock=lambda: PERIOD_S,
            at_most_once=True,
        )

    def _run_next_job(self, locks: dlm.Client) -> None:
        self.offer(locks, next(self._jobs))

    def _repeat(self, step: Callable[[dlm.Client], None], url: str, keep: bool | None) -> None:
        try:
            with contextlib.closing(dlm.Client(url, keep=keep, patience=CALL_S)) as locks:
                while not self._is_over.wait(PAUSE_S):
                    with contextlib.suppress(*FAILURES):
                        step(locks)
        except Exception as error:  # noqa: BLE001 - the verdict reports it
            self._ledger.violations.append(f"a program has failed: {error!r}")
