"""The owners in a thread that may belong to a pool: one for each ``contextvars`` context that runs there.

An owner is *busy* while it has a lock or a request. The caller *acts for* its own owner and for the busy owners
that cannot run until it returns. Deadlock detection knows it by their number. Re-entering their locks also needs
the rule in ``callers.py``.
``docs/design/clients.md`` gives the reasons.

Only the thread itself uses these objects, so they need no mutex. A context refers to them weakly, because it may
be copied to other threads and outlive this one.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextvars import ContextVar
from weakref import ref

from dlm.client.session.core.lock_record import Record
from dlm.client.session.flows import Claims, Owner
from dlm.client.session.owners.surroundings import (
    context_of,
    entered_contexts,
    in_event_loop,
    in_plain_pool,
    is_initial_context,
    is_of_asgiref,
    running_job,
)
from dlm.client.session.with_blocks import enclosing_owners


class _Period:
    """The time from an owner's first request until it has no lock left."""


#: The periods that began in this context, or in the one from which it was copied.
_periods: ContextVar[Sequence[ref[_Period]]] = ContextVar("dlm-periods", default=())
#: Only its tokens matter: ``reset`` accepts a token in the context that created it, but not in a copy.
_probe: ContextVar[None] = ContextVar("dlm-probe")
#: ``Owner.failed`` for each thread. It is in the context, because idle owners are discarded.
_failures: ContextVar[Sequence[tuple[ref[ThreadOwners], object]]] = ContextVar("dlm-failures", default=())


class _ContextOwner(Owner):
    """One context in one thread."""

    tracks_locks = True

    def __init__(self, number: int, thread: ThreadOwners) -> None:
        super().__init__(number)
        self.period = _Period()
        self.in_event_loop = False
        self._thread = ref(thread)
        self._token = _probe.set(None)
        self.context = context_of(self._token)
        self.is_initial = is_initial_context(self.context)
        self._locks: list[ref[Record]] = []
        self._compact_at = 16

    def is_current(self) -> bool:
        """True if the caller runs in this very context."""
        try:
            _probe.reset(self._token)
        except (ValueError, RuntimeError):  # the second one: an interrupt has prevented the token's renewal
            return False
        self._token = _probe.set(None)
        return True

    def is_busy(self) -> bool:
        """True if it has a request, or a lock that the program has not released."""
        locks = self._locks
        while locks and not _is_unreleased(locks[-1]()):
            locks.pop()
        return bool(locks)

    def track(self, claims: Claims, record: Record) -> None:
        if not self.is_busy():
            self.period = _Period()
            _periods.set([*filter(ref.__call__, _periods.get()), ref(self.period)])
            self.in_event_loop = in_event_loop()
        elif len(self._locks) >= self._compact_at:
            self._locks = [lock for lock in self._locks if _is_unreleased(lock())]
            self._compact_at = 2 * len(self._locks) + 16
        claims.owner = ref(self)
        self._locks.append(ref(record))

    def thread(self) -> ThreadOwners:
        thread = self._thread()
        assert thread is not None, "only its own thread uses an owner"
        return thread

    def acts_for(self) -> Sequence[Owner]:
        return [self, *self.continued([owner for owner in self.neighbours() if owner is not self])]

    def continued(self, owners: Sequence[_ContextOwner]) -> list[_ContextOwner]:
        """Return those owners of this thread whose work the caller continues."""
        in_pool = self.thread().in_plain_pool
        if not owners or (self.is_initial and not in_pool):
            return list(owners)
        waiting = set(map(id, entered_contexts(self.context)))  # contexts with equal variables compare equal
        inherited, enclosing, by_asgiref = _periods.get(), enclosing_owners(), is_of_asgiref(running_job())

        def is_continued(owner: _ContextOwner) -> bool:
            has_its_copy = ref(owner.period) in inherited
            if owner.is_initial:  # all jobs of the thread are called from this context, so that shows nothing
                return not in_pool or in_event_loop() or has_its_copy
            return id(owner.context) in waiting or (has_its_copy and by_asgiref)

        return [owner for owner in owners if owner.in_event_loop or owner in enclosing or is_continued(owner)]

    def neighbours(self) -> Sequence[_ContextOwner]:
        return self.thread().owners

    @property
    def failed(self) -> object:
        return next((lock for thread, lock in _failures.get() if thread == self._thread), None)

    @failed.setter
    def failed(self, lock: object) -> None:
        others = [(thread, failed) for thread, failed in _failures.get() if thread() and thread != self._thread]
        _failures.set(others if lock is None else [*others, (self._thread, lock)])
        self.thread().failed = lock


class ThreadOwners:
    """The owners that one client has in one thread. ``numbers`` yields unused owner numbers."""

    def __init__(self, numbers: Iterator[int]) -> None:
        self._numbers = numbers
        self.failed: object = None  #: ``Owner.failed`` of the latest caller that has called ``acquire``
        self.in_plain_pool = in_plain_pool()  #: then even the initial context may run an unrelated job
        self.owners = [_ContextOwner(next(numbers), self)]  #: the latest caller, then those that may be busy

    def current(self) -> Owner:
        """Return the owner for the caller's context."""
        if self.owners[0].is_current():
            return self.owners[0]
        busy = [owner for owner in self.owners if owner.is_busy()]
        caller = next(filter(_ContextOwner.is_current, busy), None)
        if caller is None:
            caller = _ContextOwner(0, self)
            caller.number = self._number(busy, caller.continued(busy))
        self.owners = [caller, *(owner for owner in busy if owner is not caller)]
        return caller

    def _number(self, busy: Sequence[_ContextOwner], continued: Sequence[_ContextOwner]) -> int:
        """Choose a number that no unrelated owner uses. The previous caller's number brings its cached locks."""
        taken = {owner.number for owner in set(busy).difference(continued)}
        for owner in (*continued, self.owners[0]):
            if owner.number not in taken:
                return owner.number
        return next(self._numbers)


def _is_unreleased(record: Record | None) -> bool:
    if record is None or record.is_dropped:  # a dropped handle keeps its lock
        return record is not None and record.is_registered
    return not record.released or record.is_at_node  # another thread may be about to send the release
