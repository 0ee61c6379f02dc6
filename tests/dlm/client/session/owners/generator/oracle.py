"""Judges a running program. It knows which request each hold belongs to, and never asks the library for an owner.

Only one request runs at a time, so the oracle can predict the result of each attempt. An attempt that must succeed
gets a long timeout, and one that must be refused gets none.
"""

import math
from contextlib import contextmanager

import dlm

__all__ = ["HANG_S", "Cancelled", "Hold", "Resource"]

HANG_S = 30
PERMITS = 2
_RELEASED_BY_OBJECT = ("acquire", "acquire in contextmanager", "acquire elsewhere", "acquire and slip")


class Cancelled(BaseException):
    """Ends a thread or greenlet at a pause."""


class Resource:
    """A lock, semaphore or election, with the holds that are waiting for it, inside it or leaving it."""

    def __init__(self, client, name, kind, is_shared):
        self.client, self.name, self.kind = client, name, kind
        self.is_reentrant = "reentrant" in kind
        self.mode = "PR" if "read" in kind else "EX"
        self.capacity = PERMITS if kind == "semaphore" else math.inf if self.mode == "PR" else 1
        self.holds = []
        self.shared = self.new_object() if is_shared else None

    def new_object(self):
        if self.kind == "semaphore":
            return self.client.semaphore(self.name, PERMITS)
        if self.kind == "election":
            return self.client.election(self.name)
        return self.client.lock(self.name, self.mode, reentrant=self.is_reentrant)

    def is_full(self, without=None):
        """True if the valid holds and the waiter leave no room."""
        return len([hold for hold in self.holds if not hold.is_lost and hold is not without]) >= self.capacity

    def inside(self):
        return [hold for hold in self.holds if hold.state == "inside"]

    def has_waiter(self):
        return any(hold.state == "waiting" for hold in self.holds)


class Hold:
    """One attempt to hold a resource. As a context manager, it swallows and judges the library's exceptions."""

    def __init__(self, request, resource, style, waits):
        self.request, self.resource, self.style = request, resource, style
        self.place = request.place
        self.held = self.interruption = None
        self.is_lost = self.was_skipped = False
        self.was_exchanged = False  #: another request's release has ended its lost acquisition
        self.outer = [hold for hold in resource.holds if hold.request is request and resource.is_reentrant]
        self.refusals = self._acceptable_refusals()
        is_waiting = waits and resource.is_full() and not resource.has_waiter()
        self.state = "waiting" if is_waiting else "trying"
        if is_waiting:
            self.refusals = ()
        self.timeout = 0 if self.refusals else HANG_S
        # The library cannot know that a lock object will not be asked to release what its ``acquire`` has returned.
        is_private = resource.shared is None or (style == "handle" and "lock" in resource.kind)
        self.lock = resource.new_object() if is_private else resource.shared
        self.lock.timeout = self.timeout

    def __str__(self):
        return f"{self.request.name} ({self.style})"

    def _acceptable_refusals(self):
        taken = (dlm.LockTimeout, dlm.Deadlock) if self.resource.is_full() else ()
        lost = (dlm.LockLost,) if any(hold.is_lost for hold in self.outer) else ()
        return lost if self._must_reenter() else (*taken, *lost)

    def _must_reenter(self):
        """A generator that has moved to another job or task since it acquired the lock need not re-enter it."""
        return bool(self.outer) and all(hold.place == self.place for hold in self.outer)

    def synchronized(self, held_as):
        resource = self.resource
        return resource.client.synchronized(
            resource.name, resource.mode, self.timeout, reentrant=resource.is_reentrant, held_as=held_as
        )

    def has_no_timeout(self):
        """Return whether the program may make a call that waits forever."""
        self.was_skipped = bool(self.refusals)
        return not self.was_skipped

    def require(self, condition, rule, text):
        if not condition:
            self.request.world.fail(f"{rule}: {self} {text}")

    def __enter__(self):
        if self.state == "waiting":
            self.resource.holds.append(self)
            self.request.report(self)
        return self

    def inside(self, held):
        """Return a context manager for the critical section."""
        return _Inside(self, held)

    def judge_entry(self, held):
        others = [hold for hold in self.resource.inside() if not hold.is_lost]
        for other in others:
            is_same_grant = other.held is held or getattr(other.held, "number", -1) == getattr(held, "number", -2)
            self.require(other in self.outer or not is_same_grant, "exclusion", f"shares the grant of {other}")
        grants = {id(held), *(id(other.held) for other in others)}
        self.require(len(grants) <= self.resource.capacity, "exclusion", "is inside a resource that is full")
        self.require(held.valid, "exclusion", "is inside without a valid handle")
        if self._must_reenter():
            self.require(held is self.outer[-1].held, "needless refusal", "got a second grant instead of its own")
        self.held = held
        if self.state == "trying":
            self.resource.holds.append(self)
        self.state = "inside"

    def has_left(self):
        """Judge the release now, because the request pauses before it exits this context."""
        self._judge_release(None)
        self.resource.holds.remove(self)
        self.state = "left"

    @contextmanager
    def slip(self):
        """Judge a ``release`` after the request's own acquisition has failed or was released."""
        try:
            yield
        except dlm.NotHeld:
            return
        except dlm.DLMError:
            pass
        self.require(False, "foreign release", "has not got NotHeld for a release too many")

    def __exit__(self, kind, error, trace):
        refusal = error if isinstance(error, dlm.DLMError) else None
        if self.state == "leaving":
            self._judge_release(refusal)
        elif refusal is not None:
            self.require(isinstance(refusal, self.refusals), "needless refusal", f"could not enter: {refusal!r}")
        elif self.state != "left":
            self.require(error is not None or self.was_skipped, "needless refusal", "did not enter")
        if self in self.resource.holds:
            self.resource.holds.remove(self)
        if refusal is not None and self.interruption is not None:
            raise self.interruption
        return refusal is not None

    def _judge_release(self, error):
        others = [hold for hold in self.resource.inside() if hold is not self]
        rivals = [hold for hold in others if hold.lock is self.lock and hold.style in _RELEASED_BY_OBJECT]
        is_stranger = self.style == "acquire elsewhere" or self.was_exchanged  # it has no acquisition of its own
        if is_stranger:
            self._follow_exchange([hold for hold in rivals if hold.is_lost and hold.held.released])
        for other in others:
            self.require(not other.held.released, "foreign release", f"has ended the hold of {other}")
        if is_stranger and self._is_justified(error, rivals):
            self.held._abandon()
            return
        is_last_use = not any(other.held is self.held for other in others)
        is_report_of_loss = self.is_lost and isinstance(error, dlm.LockLost)
        self.require(error is None or is_report_of_loss, "needless refusal", f"could not release: {error!r}")
        self.require(self.held.released or not is_last_use, "leftover", "has not released its lock")
        must_report = self.is_lost and is_last_use and self.interruption is None and self.style != "loop"
        self.require(is_report_of_loss or not must_report, "silent loss", "was not told that its lock was lost")

    def _follow_exchange(self, ended):
        """A stranger's release ends a lost acquisition first. Its own remains for the holder of that."""
        if ended and not self.held.released:
            other = ended[0]
            self.held, other.held = other.held, self.held
            self.is_lost, other.is_lost = other.is_lost, self.is_lost
            other.was_exchanged = True

    def _is_justified(self, error, rivals):
        """True if the library could not know which acquisition a stranger means."""
        is_ambiguous = isinstance(error, dlm.InvalidRequest) and error.code == "ambiguous_release" and bool(rivals)
        # What remains after an exchange is another caller's, which an earlier failure in this thread protects.
        return is_ambiguous or (self.was_exchanged and isinstance(error, dlm.NotHeld))


class _Inside:
    def __init__(self, hold, held):
        self.hold, self.held = hold, held

    def __enter__(self):
        self.hold.judge_entry(self.held)

    def __exit__(self, kind, error, trace):
        hold = self.hold
        hold.require(hold.is_lost or hold.held.valid, "foreign release", "was no longer holding its lock")
        hold.state, hold.interruption = "leaving", error
