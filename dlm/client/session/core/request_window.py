"""Lets new lock requests wait in their own process while the node has not read the earlier ones.

In the connection they would delay the releases and renewals behind them, and would cost the node work after their
callers have given up. So a session sends only a *window* of them, and then asks the node for the size of the next
one. The node answers when it has read all that came before. A request that waits for a holder has been read, so it
does not count, however long its reply takes. A multi-lock counts for all its names.

Only ``_step`` sends what waits here, in FIFO order. It runs in the janitor or the event loop. The program's
threads add and remove entries in single steps, and ``room`` may be off by a few, so nothing needs a mutex.

In an event loop, a signal handler may raise an exception at any point of a step. The next step then sends the whole
batch again, because nobody knows how far it got. The node refuses a number that it already has.
"""

from __future__ import annotations

import contextlib
import itertools
import sys
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from dlm.client.session.core.states import NEW, Life
from dlm.client.session.deadline import GRACE_S, Deadline
from dlm.client.session.flows import Driver
from vsync.errors import RequestFailed
from vsync.ipc.channel import Channel
from vsync.ipc.framing import encode
from vsync.ipc.reply import Reply, Signal

FIRST_SIZE = 16  #: until the node has named one
#: A request needs about so many of the node's answers to be granted. One that has less time left is passed over.
#: It includes a margin, because the quicker of two answers counts, and a CPU quota makes their delays uneven.
ANSWERS_PER_GRANT = 4


class Requester(Protocol):
    """What the window needs of a ``Record``."""

    serial: int
    life: Life

    def withdraw_if_given_up(self) -> None:
        """The window has just sent the request, perhaps behind the unlock that was meant to withdraw it."""

    def withdraw_again(self) -> None:
        """The request has failed, but the node may have accepted its repetition."""


class Unsent(Reply):
    """A request that had to wait, and its reply."""

    is_sent = False  #: or it is about to be
    is_passed_over = False  #: it will never be sent, and its caller waits until its time is over
    is_repeated = False  #: the node may get it twice

    def __init__(self, verb: str, args: dict[str, Any], records: Sequence[Requester], deadline: Deadline) -> None:
        super().__init__()
        self.verb, self.args, self.records, self.sent = verb, args, records, Signal()
        #: A short timeout limits the wait for a holder, not that for a turn. A try waits for as long as
        #: ``BaseSession.outcome`` lets a sent one remain unread.
        self.limit = Deadline(2 * GRACE_S) if deadline.timeout == 0 else deadline.patient()

    def has_less_time_than(self, seconds: float) -> bool:
        """True if its caller gives up sooner. The first half of its time always counts as enough."""
        return self.limit.timeout is not None and self.limit.within(seconds) < min(seconds, self.limit.timeout / 2)

    def has_left(self) -> bool:
        """True if it no longer waits in the window, and was not passed over."""
        return self.is_sent or self.settled

    def give_up(self) -> None:
        """Its time is over. Make sure that no unlock follows a request that the node will never get."""
        for record in self.records if self.is_passed_over else ():
            record.life = NEW

    def take_reply(self, result: Any, error: Exception | None) -> None:
        """The first reply counts, unless it only says that the node has the request already."""
        if self.settled:
            self.notify()  # an exception may have interrupted that
        elif not (self.is_repeated and getattr(error, "code", "") == "exists"):
            for record in self.records if self.is_repeated and error is not None else ():
                record.withdraw_again()
            self.settle(result, error)

    def final_args(self) -> Mapping[str, Any]:
        """Return the arguments with the time that is left now."""
        if timeout_us := self.args.get("timeout_us"):
            self.args["timeout_us"] = max(int(self.limit.within(timeout_us / 1e6) * 1e6), 1)
        return self.args


class Window:
    """The new lock requests of one session."""

    def __init__(self, channel: Channel, driver: Driver, clock_us: Callable[[], int], service: str) -> None:
        self.room = FIRST_SIZE  #: so many may be sent directly, unless others wait
        self.unsent: OrderedDict[int, Unsent] = OrderedDict()  #: by the number of their first lock, oldest first
        self._channel, self._driver, self._clock_us, self._service = channel, driver, clock_us, service
        self._size = FIRST_SIZE
        # A program's own stand-in for a channel cannot count, and so gets no window.
        self._unanswered: Callable[[], int] = channel.unanswered if isinstance(channel, Channel) else int
        # ``_step`` writes the rest.
        self._is_busy = False  #: it is sending, or waits for the node's answer
        self._answer: Reply | None = None
        self._batch: list[tuple[int, Unsent]] = []  #: taken from ``unsent``, and not certain to have been sent
        self._asked_at = 0
        self._delays = 0.0, 0.0  #: of the last two answers, in seconds. A single stall says nothing about the next

    def has_room(self, locks: int = 1) -> bool:
        """True if a request for so many locks may be sent directly. The caller then reduces ``room``."""
        if self.room <= 0 and not self._is_busy:
            self.room = self._size - locks * self._unanswered()  # the node has read all other requests
        return self.room > 0 and not self.unsent

    def add(self, request: Unsent) -> Unsent:
        """Let a request wait for its turn."""
        if not self._channel.local:
            encode([request.args])  # the caller must get that error
        self.unsent[request.records[0].serial] = request
        if (answer := self._answer) is None or answer.settled:  # read last; otherwise the answer wakes the window
            self._wake()
        return request

    def withdraw(self, serial: int) -> bool:
        """Remove the request for the locks from this number on. False if the node may have it."""
        return self.unsent.pop(serial, None) is not None

    def close_space(self, space: str) -> None:
        """Refuse the requests in a lockspace, as the node refuses those that it has read."""
        for serial, request in self.unsent.copy().items():
            if request.args["space"] == space and self.withdraw(serial):
                request.settle(None, RequestFailed("canceled", "the lockspace was closed"))

    def _wake(self) -> None:
        self._driver.later(self._step)
        if not self._driver.blocks:  # an exception may end the first step, even before it has begun
            self._driver.later(self._step)

    def _step(self) -> None:
        answer = self._answer
        if not (self._is_busy or self.unsent) or (answer is not None and not answer.settled):
            return
        self._is_busy, self._answer = True, None
        room, self.room = self.room, 0
        if answer is not None:
            self._delays = self._delays[1], (self._clock_us() - self._asked_at) / 1e6
            offered = int(answer.result["requests"]) if answer.error is None else FIRST_SIZE
            room = self._size = min(offered, 2 * self._size) or 1  # many sessions may get the same large offer
        for _, request in self._batch:  # that of an interrupted step
            request.is_repeated, request.is_sent = True, not request.is_passed_over
        room -= self._take(sys.maxsize if self._channel.end_reason else room)  # at the end, each gets its error
        self._send()
        if room <= 0 and self.unsent:
            self._ask()
        else:
            self.room, self._is_busy = room, False

    def _take(self, room: int) -> int:
        """Add the first requests to the batch, and return for how many locks. Those that would be late yield."""
        needed, count = ANSWERS_PER_GRANT * min(self._delays), 0
        with contextlib.suppress(KeyError):
            while count < room:
                # One builtin call, so that no exception finds the request in neither place.
                self._batch.extend(map(self.unsent.popitem, [False]))
                _, request = self._batch[-1]
                has_rivals = len(self.unsent) * len(request.records) >= room - count
                if request.limit.over or (has_rivals and request.has_less_time_than(needed)):
                    request.is_passed_over = True
                else:
                    request.is_sent = True
                    count += len(request.records)
        return count

    def _send(self) -> None:
        batch = [request for _, request in self._batch if request.is_sent and not request.settled]
        for verb, requests in itertools.groupby(batch, lambda each: each.verb):
            frames = [(each.final_args(), each.take_reply) for each in requests]
            self._channel.request_all(self._service, verb, frames)
        for request in batch:
            for record in request.records:
                record.withdraw_if_given_up()
            request.sent.notify()
        self._batch.clear()

    def _ask(self) -> None:
        answer, self._asked_at = Reply(), self._clock_us()
        answer.then(self._wake)
        self._channel.request("node", "window", {}, answer.settle)
        self._answer = answer  # last, or the window might wait for a question that was never sent
