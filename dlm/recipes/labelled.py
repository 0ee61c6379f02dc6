"""Takes and renews the locks of registrations and shards.

Such a lock has a label for its observers, and a hold limit that the library renews. The renewals come from a thread
or a timer of the program, so they stop exactly while its process or its event loop is paused.
"""

from __future__ import annotations

import logging
import math
from typing import Any

from dlm.client.session.connection import Connection
from dlm.client.session.core import renewals
from dlm.client.session.core.lock_record import Record
from dlm.client.session.core.states import MAX_HOLD, SUSPENDED
from dlm.client.session.flows import Claims
from dlm.client.session.handle import LockHandle
from dlm.client.session.lock_client import LockClient
from dlm.client.session.refusals import Title
from dlm.client.session.requests import LockRequest
from dlm.client.session.session import Session
from dlm.client.session.time_options import Keep, checked_keep, checked_max_hold
from dlm.errors import LockLost
from dlm.recipes.observing import require_labels
from dlm.types.locks import Mode
from vsync.flows.deadline import Deadline, Timeout
from vsync.helpers.timeouts import MAX_SECONDS
from vsync.types.timing import default_keep

RENEWALS = 10  #: in one ``max_pause``, so a pause of nine tenths of it is survived
PAUSES_PER_KEEP = 2  #: The default ``max_pause`` in keep times. What is left of it must outlast a daemon's restart.

_log = logging.getLogger("dlm")


def is_lost(held: LockHandle) -> bool:
    """True if the lock cannot become valid again. Unlike the program's looks, this is not recorded."""
    return held.released or held._loss_now() not in (None, SUSPENDED)


class Labelled:
    """The options of one registry or one set of shards. Raises ``TypeError`` or ``ValueError``."""

    def __init__(self, client: LockClient[Any], max_pause: Timeout, keep: Keep) -> None:
        self.client = client
        self._max_pause = checked_max_hold(MAX_SECONDS if max_pause == math.inf else max_pause, "max_pause")
        self._keep = checked_keep(keep)

    async def take(
        self, claims: Claims, session: Session, name: bytes, label: str, title: Title, deadline: Deadline,
        permits: int = 0,
    ) -> LockHandle:  # fmt: skip
        """Return the lock of a registration, or with ``permits`` that of a shard. Its caller must renew it.

        The library takes it again after a loss, so it does not count as a lock on which the program relies.
        """
        while True:
            try:
                limit = self._max_pause or await _default_pause(session)
                held = await self._take_once(claims, session, name, label, title, deadline, permits, limit)
            except LockLost as lost:  # the program was paused between the grant and its reply
                if lost.reason != MAX_HOLD or deadline.over:
                    raise
            else:  # a node tells the keep time only when it has had a quorum
                if self._max_pause or permits or deadline.over or limit == _pause_in(session):
                    return held

    async def _take_once(
        self, claims: Claims, session: Session, name: bytes, label: str, title: Title, deadline: Deadline,
        permits: int, limit: float,
    ) -> LockHandle:  # fmt: skip
        claims._abandon()
        require_labels(session)
        held: LockHandle = self.client._handle_class(session, name, Mode.EX if permits else Mode.CR)
        held._record.label, held._record.title = label, title
        held._choose_keep(self._keep)
        held._limit_hold(limit)
        more = {"label": label, "permits": permits} if permits else {"label": label}
        await LockRequest(claims, held, deadline, xid=0, apart=not permits, more=more).granted()
        if held._record.keep:
            await held._keep_now(deadline)
        return held


async def _default_pause(session: Session) -> float:
    if session.connection.moves and not (session.root.keep_us or session.root.gives_tickets):
        await session.answer(session.probe())  # the node has pushed its keep time before this reply
    return _pause_in(session)


def _pause_in(session: Session) -> float:
    keep_us = session.root.keep_us or default_keep(session.channel.welcome["lease_us"])
    return PAUSES_PER_KEEP * max(keep_us, int(session.channel.welcome["lease_us"])) / 1e6


class Renewer:
    """Renews the hold limits of one worker's locks. Any thread may add or remove one."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self._records: dict[Record, None] = {}
        self._due_us = 0
        self._wake = connection.driver().worker("dlm-renewals", self._renew)

    def add(self, held: LockHandle) -> None:
        """Renew a lock that has just been granted."""
        self._records[held._record] = None
        self._connection.on_clock[self] = self._renew
        self._wake()

    def remove(self, held: LockHandle) -> None:
        """Stop that."""
        self._records.pop(held._record, None)
        if not self._records:
            self._wake()

    def _renew(self) -> float | None:
        """The check also notices a limit that has expired during a pause, and wakes those who wait for a loss."""
        if not self._records:
            self._connection.on_clock.pop(self, None)
        if not (records := list(self._records.copy())):
            return None
        self._connection.on_clock[self] = self._renew  # ``add`` may have come between the two tests
        if (now := records[-1].session.clock_us()) >= self._due_us:
            self._due_us = now + min([record.limit.us for record in records if record.limit]) // RENEWALS
            for record in records:
                if not record.released and record.loss_now() in (None, SUSPENDED):
                    renewals.renew(record)
        return (self._due_us - now) / 1e6


class Setbacks:
    """Logs why a request in the background has failed, once for each cause in a row."""

    def __init__(self, what: str) -> None:
        self._what, self._last = what, ""

    def note(self, error: Exception) -> None:
        """The request will be repeated."""
        if (cause := f"{type(error).__name__} {getattr(error, 'code', '')}") != self._last:
            self._last = cause
            _log.warning("%s, and keeps trying: %s", self._what, error)

    def clear(self) -> None:
        """A request has succeeded."""
        self._last = ""
