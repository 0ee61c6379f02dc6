"""A member's own calls, until their place in the order is confirmed.

Calls that come while batches are under way go together in the next one. A batch counts only in the epoch that it
names. So those that are unanswered when another epoch begins have not counted, and are sent again, without
the calls that were given up.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from typing import Any

from vsync.replication.messages import ANNOUNCE, BYTES_UNDER_WAY, NO_EPOCH, WRITES, Epoch, encode
from vsync.replication.versions import Versions
from vsync.replication.writers import Failed, lost_result

BATCH_BYTES = 32_000
BATCH_CALLS = 1000
UNDER_WAY = 4  #: batches
_LOST = object()


class Call:
    """A write, or without ``data`` a look at the state. ``done`` is called once, with a result or an error."""

    __slots__ = ("_given_up", "data", "done", "has_timeout", "sent_data", "version")

    def __init__(
        self,
        data: bytes | None,
        done: Callable[[Any, Exception | None], None],
        version: int = 0,
        has_timeout: bool = False,
    ) -> None:
        self.data = data
        self.done = done
        self.sent_data: bytes | None = None  #: ``data`` as of the moment when the call was put into a batch
        self._given_up = False
        self.version = version  #: that all members must have
        self.has_timeout = has_timeout

    @property
    def given_up(self) -> bool:
        """True if nobody waits for it, so it need not be sent. Any thread may set it."""
        return self._given_up

    @given_up.setter
    def given_up(self, given_up: bool) -> None:
        self._given_up = given_up
        if given_up:
            self._release_data()

    def _release_data(self) -> None:
        """The caller's thread frees the memory, because the member's may be blocked in the program's functions."""
        if self.data:
            self.data = b""

    def give_up(self) -> None:
        """Withdraw it, because its caller waits no longer. Any thread may call this."""
        self.given_up = True

    def abandon(self, error: Exception) -> None:
        """End it with an error, although it keeps its place in a queue or a batch."""
        done, self.done, self.given_up = self.done, lambda *_: None, True
        done(None, error)


class Outbox:
    """Any thread may append to ``waiting``. All else is for the member.

    ``announces`` is false if every version can load the state, so that the copies need not record the versions.
    """

    def __init__(self, name: bytes, versions: Versions, announces: bool) -> None:
        self.waiting: deque[Call] = deque()
        self._name, self._versions, self._announces = name, versions, announces
        self._wanted = 0  #: the least length of ``waiting`` since it last had no call that was given up
        self._batches: dict[int, list[Call]] = {}  #: under way, by number, the oldest first
        self._number = 0
        self._sizes: dict[int, int] = {}  #: of their messages
        self.epoch = NO_EPOCH  #: in which those were sent
        self.must_resend = False  #: even in that epoch, because a transfer has shown that they did not count
        self._announced = 0  #: the highest version that was announced since then

    def due(self, epoch: Epoch, counted: int, now: float) -> Iterator[bytes]:
        """Return the messages to send in this epoch now. Batches up to ``counted`` only wait for their results."""
        if epoch != self.epoch or self.must_resend:
            again = {number: calls for number, calls in self._batches.items() if number > counted}
            if not all(self._check_version(call, now) for calls in again.values() for call in calls):
                return
            self.epoch, self.must_resend, self._announced = epoch, False, 0
            for number, calls in again.items():
                calls[:] = [call for call in calls if not call.given_up]
                yield from self._encode(number)
        while self.waiting and self._has_room() and (calls := self._take(now)):
            self._number += 1
            self._batches[self._number] = calls
            yield from self._encode(self._number)

    def applied(self, number: int, results: Iterable[Any]) -> None:
        """A batch has counted. So have earlier ones; those that are left have no writes."""
        while self._batches and (first := next(iter(self._batches))) <= number:
            remaining = iter(results if first == number else ())
            del self._sizes[first]
            for call in self._batches.pop(first):
                result = None if call.data is None else next(remaining, _LOST)
                if result is _LOST:
                    result = lost_result()
                if type(result) is Failed:
                    call.done(None, result.error)
                else:
                    call.done(result, None)

    def fail(self, error: Callable[[], Exception]) -> bool:
        """End all calls with an error. Return whether anybody has waited for one."""
        calls = [call for batch in self._batches.values() for call in batch]
        self._batches.clear()
        self._sizes.clear()
        for call in calls:
            call.done(None, error())
        return self.fail_waiting(error) or not all(call.given_up for call in calls)

    def fail_sent_writes(self, error: Callable[[], Exception]) -> None:
        """End the writes that were sent and have no answer."""
        for call in [call for batch in self._batches.values() for call in batch if call.data is not None]:
            call.abandon(error())

    def fail_without_timeout(self, error: Callable[[], Exception]) -> None:
        """End the calls that would otherwise wait indefinitely."""
        for batch in (*self._batches.values(), self.waiting.copy()):
            for call in batch:
                if not call.has_timeout and not call.given_up:
                    call.abandon(error())

    def fail_waiting(self, error: Callable[[], Exception]) -> bool:
        """As ``fail``, for those that were never sent. Any thread may call it."""
        awaited = False
        with contextlib.suppress(IndexError):
            for _ in range(len(self.waiting)):
                call = self.waiting.popleft()
                awaited = awaited or not call.given_up
                call.done(None, error())
        return awaited

    def has_sent_writes(self) -> bool:
        """True if a write was sent and has no answer."""
        return any(call.data is not None for batch in self._batches.values() for call in batch)

    def has_writes(self) -> bool:
        """True if somebody waits for a write. Any thread may call it."""
        batches = (self.waiting.copy(), *self._batches.copy().values())
        return any(call.data is not None and not call.given_up for batch in batches for call in batch)

    def drop_given_up(self) -> None:
        """Remove the calls that nobody waits for, so that they do not pile up while none can be sent.

        The queue is searched only when it has doubled, which takes constant time for each call. Other threads may
        append to it and read it meanwhile, so the remaining calls stay in place.
        """
        waiting = self.waiting
        self._wanted = min(self._wanted, len(waiting))
        if len(waiting) > 2 * self._wanted:
            for index in reversed([index for index, call in enumerate(waiting.copy()) if call.given_up]):
                del waiting[index]
            self._wanted = len(waiting)

    def _take(self, now: float) -> list[Call]:
        calls: list[Call] = []
        waiting, size = self.waiting, 0
        while waiting and len(calls) < BATCH_CALLS:
            size += len(waiting[0].data or b"")
            is_full = calls and size > BATCH_BYTES
            if is_full or (waiting[0].version and not self._check_version(waiting[0], now)):
                break
            call = waiting.popleft()
            call.sent_data = call.data  # before the check, because a caller that gives up releases ``data``
            if not call.given_up:
                calls.append(call)
        return calls

    def _check_version(self, call: Call, now: float) -> bool:
        """End the call if a member is too old for it. Return ``False`` if that is not known yet."""
        if call.given_up or self._versions.permits(call.version):
            return True
        if error := self._versions.refusal(call.version, now):
            call.abandon(error)
        return error is not None

    def _has_room(self) -> bool:
        return len(self._batches) < UNDER_WAY and sum(self._sizes.values()) < BYTES_UNDER_WAY

    def _encode(self, number: int) -> Iterator[bytes]:
        """A batch counts only if the earlier ones of its epoch do, so one announcement of a version is enough."""
        version = max([call.version for call in self._batches[number]], default=0)
        if version > self._announced and self._announces:
            self._announced = version
            yield encode(ANNOUNCE, self.epoch, version)
        writes = [call.sent_data for call in self._batches[number] if call.sent_data is not None]
        message = encode(WRITES, self.epoch, self._name, number, next(iter(self._batches)) - 1, writes)
        self._sizes[number] = len(message)
        yield message
