"""What programs learn from ``on_report``, in the seeds of the swarm that switch reporting on.

REPORT  Each request for a lock, multi-lock, permit, term or job is reported exactly once: when it has failed, or at
        the latest when its handle is released.

Reporting has random streams of its own, so most seeds have the same trace with and without it. In the others, the
poll notices a loss earlier, or a timed request leaves the fast path, which rounds its timeout differently.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from random import Random
from typing import TYPE_CHECKING, Any, TypeVar
from unittest.mock import patch

from dlm.client.aio.client import AsyncClient
from dlm.client.aio.lock import AsyncLock
from dlm.client.aio.recipes import AsyncElection, AsyncSemaphore
from dlm.client.session.core.lock_record import Record
from dlm.client.session.loss_log import LOCKS_LOG
from dlm.types.locks import LockReport
from vsync.flows.flow import Flow
from vsync.testing.evs_views import Violation

if TYPE_CHECKING:
    from tests.lab.locks.programs.program import Program

R = TypeVar("R")

#: The level of ``dlm.locks``. A seed that draws ``NOTSET`` has no callback either.
LEVELS = (logging.NOTSET, logging.NOTSET, logging.NOTSET, logging.WARNING, logging.INFO, logging.DEBUG)
#: The real pauses would outlast most seeds.
SHORT_POLLS = {
    "dlm.client.session.reporting.POLL_US": 50_000,
    "dlm.client.session.reporting.ALERT_POLL_US": 10_000,
    "dlm.client.session.reporting.LOCKS_PER_POLL": 3,
}
#: The calls that are reported, and as what.
CALLS = (
    (AsyncClient, "acquire", "lock"), (AsyncLock, "acquire", "lock"), (AsyncClient, "acquire_all", "multi-lock"),
    (AsyncSemaphore, "acquire", "permit"), (AsyncElection, "campaign", "term"), (AsyncClient, "once_per", "job"),
    (AsyncClient, "try_lock", "lock"),
)  # fmt: skip


def level_of(seed: int) -> int:
    """Draw one of ``LEVELS``."""
    return Random(f"reports/{seed}").choice(LEVELS)


@contextmanager
def reporting(level: int) -> Iterator[None]:
    """While this context lasts, ``dlm.locks`` has this level, and the calls of programs are counted."""
    with ExitStack() as undo:
        if level:
            undo.callback(LOCKS_LOG.setLevel, LOCKS_LOG.level)
            LOCKS_LOG.setLevel(level)
            for owner, name, kind in CALLS:
                undo.enter_context(patch.object(owner, name, _counting(getattr(owner, name), kind)))
        yield


def _counting(method: Callable[..., Flow[Any]], kind: str) -> Callable[..., Flow[Any]]:
    def counted(self: Any, *args: Any, **options: Any) -> Flow[Any]:
        callbacks = getattr(self, "_client", self)._connection.observers.values()
        reports = next(each for each in callbacks if isinstance(each, Reports))
        return reports.counted(kind, method(self, *args, **options))

    return counted


class Reports:
    """The callback of one program. It counts calls and reports by kind."""

    def __init__(self, program: Program) -> None:
        self._program = program
        self._begun, self._without_handle, self._reported = Counter[str](), Counter[str](), Counter[str]()
        self._granted: dict[tuple[Record, ...], str] = {}  #: not by handle, which the program may drop
        program.client.on_report(self)

    def __call__(self, report: LockReport) -> None:
        """Count a report."""
        self._reported[report.kind] += 1
        self._program.world.met[f"report: {report.outcome}"] += 1

    async def counted(self, kind: str, call: Flow[R]) -> R:
        """Make a call and count it."""
        self._begun[kind] += 1
        result: R | None = None
        try:
            result = await call
            return result
        finally:
            if not (records := tuple(getattr(result, "_records", ()))):
                self._without_handle[kind] += 1
            elif records in self._granted:  # an inner use of a reentrant lock
                self._begun[kind] -= 1
            else:
                self._granted[records] = kind

    def judge(self) -> None:
        """The program is about to exit. Raises ``Violation``."""
        if (observer := self._program.client._connection.observer) is not None:
            observer.journal.write()
        released = Counter(kind for records, kind in self._granted.items() if all(one.released for one in records))
        for kind in sorted(self._begun | self._reported):
            least, most = self._without_handle[kind] + released[kind], self._begun[kind]
            if not least <= self._reported[kind] <= most:
                text = f"{self._reported[kind]} reports for {most} calls for a {kind}, of which {least} are over"
                raise Violation("REPORT", f"{self._program} has got {text}")
