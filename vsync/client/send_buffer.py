"""Messages of a group member on their way to its node: many of them in one request, and one request at a time.

A message is sent at once if no request is under way. Messages that are sent meanwhile go together in the next
request. So a single message does not wait, and a busy sender costs the node little for each message.

A signal handler may raise an exception anywhere in a thread of the program (``vsync.ipc.reply``). So such a thread
takes no mutex, and sends only its own message. The thread that reads replies sends those that have waited. Nobody
knows whether an interrupted request has left: it is never repeated, and the node is asked when the next may follow.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from functools import partial

import msgpack

from vsync.errors import Backpressure, MessageTooLarge, NotConnected, NotMember, NotSafe, RequestFailed, VsyncError
from vsync.flows.server_exit import block_unless_exiting
from vsync.ipc.channel import OnReply
from vsync.ipc.reply import Signal, wait_until
from vsync.types.views import MAX_MESSAGE

BATCH = 48_000  #: bytes of messages in one request: less than a packet, unless one alone is larger
MOST = 4096  #: messages in one request
ROOM = 1 << 20  #: bytes that may wait

KINDS: dict[str, type[VsyncError]] = {
    "too_large": MessageTooLarge, "backpressure": Backpressure, "not_member": NotMember, "not_safe": NotSafe,
}  # fmt: skip


class _Turn:
    """The right to have one request under way."""

    caller = 0  #: the thread of the program that is still sending it
    interrupted = False


class SendBuffer:
    """What one member sends, in order. Any thread and any signal handler may use it."""

    def __init__(self, transmit: Callable[[bytes, str, OnReply], None]) -> None:
        """``transmit`` sends a request with a batch (msgpack, a list of bytes) and its order. With ``b""`` it asks
        whether the node has accepted all batches.
        """
        self.used = False  #: a message has been added
        self.dropped = False  #: messages may not have reached the node, and no call has raised that yet
        self._transmit = transmit
        self.changed = Signal()
        self._waiting: deque[tuple[bytes, str, int]] = deque()  #: each message with its order, and ``_added`` then
        self._added = self._taken = 0  #: bytes that were put into ``_waiting``, and taken from it
        self._turn: dict[None, _Turn] = {}  #: at most one: ``setdefault`` tests and takes it in one step
        self.failure: Exception | None = None

    def add(self, data: bytes, order: str, timeout: float | None, limited: bool = True) -> None:
        """Send a message when its turn comes; after an interrupt once or not at all. Waits for room.

        Raises ``MessageTooLarge``, ``Backpressure`` if there is no room within ``timeout`` seconds, and the error
        of an earlier message that was not accepted (``NotMember``, ``NotConnected``).
        """
        size = len(data)
        if (size > MAX_MESSAGE or self.failure or self._added - self._taken >= ROOM) and limited:
            self.check_size(data)
            if not self._wait(self.has_room, timeout):
                raise Backpressure(f"{len(self._waiting)} messages are waiting for the node to accept them")
        self.used = True
        try:
            if self._waiting or self._turn or not self._send_alone(data, order):
                self._added += size
                self._waiting.append((data, order, self._added))
                self._resume()
        except BaseException:
            self._resume()
            raise

    def put(self, data: bytes, order: str) -> None:
        """As ``add``, for a caller that limits its messages itself. It neither waits nor raises."""
        self.add(data, order, None, limited=False)

    def flush(self, timeout: float | None = None) -> None:
        """Return when all messages have been accepted. Raises as ``add``."""
        if not self._wait(self.is_idle, timeout):
            raise TimeoutError("timed out waiting for the node to accept earlier messages")

    def finish(self, timeout: float | None) -> None:
        """As ``flush``, at the end: it raises only if messages may be lost, and no other call has said so."""
        try:
            if not self._settled(self.is_idle, timeout, delays_exit=timeout is not None):
                raise NotConnected("the session closed before the node accepted all messages; some may be lost")
        except NotConnected as error:
            self.end(error.with_traceback(None))
        if self.dropped:
            self._raise_failure()

    def has_room(self) -> bool:
        """True if ``add`` would not wait."""
        return self._added - self._taken < ROOM or not self._waiting

    def is_idle(self) -> bool:
        """True if ``flush`` would not wait."""
        return bool(self.failure) or not (self._waiting or self._turn)

    @staticmethod
    def check_size(data: bytes) -> None:
        """Raises ``MessageTooLarge``."""
        if len(data) > MAX_MESSAGE:
            raise MessageTooLarge(f"message of {len(data)} bytes; the limit is {MAX_MESSAGE}")

    def end(self, error: Exception) -> None:
        """Send nothing any more. From now on ``add`` raises this error."""
        if not self.is_idle():  # never write False: another thread may have set it during this call
            self.dropped = True
        self.failure = self.failure or error
        self._waiting = deque()
        self.changed.notify()

    # -- threads of the program

    def _send_alone(self, data: bytes, order: str) -> bool:
        """Send a message now. Return false if another request is under way."""
        turn = _Turn()
        turn.caller = threading.get_ident()
        try:
            if mine := self._turn.setdefault(None, turn) is turn:
                self._send(msgpack.packb([data]), order, partial(self._accepted, turn))
            turn.caller = 0
        except BaseException:
            turn.interrupted = True
            raise
        return mine

    def _resume(self) -> None:
        """Make sure that a reply is to come, as only a reply moves the messages that wait."""
        turn = self._turn.get(None)
        if turn.interrupted if turn else self._waiting:
            self._send(b"", "", partial(self._asked, turn))
            if turn:
                turn.interrupted = False

    def _wait(self, ready: Callable[[], bool], timeout: float | None) -> bool:
        in_time = self._settled(ready, timeout)
        self._raise_failure()
        return in_time

    def _raise_failure(self) -> None:
        if self.failure:
            self.dropped = False
            raise type(self.failure)(str(self.failure))

    def _settled(self, ready: Callable[[], bool], timeout: float | None, delays_exit: bool = False) -> bool:
        if not self.failure and not ready():
            if (turn := self._turn.get(None)) and turn.caller == threading.get_ident():
                turn.interrupted = True  # this is a signal handler, and that request cannot go on before it ends
            self._resume()

            def wait(seconds: float | None) -> bool:
                return wait_until(lambda: self.failure or ready(), seconds, self.changed)

            return wait(timeout) if delays_exit else block_unless_exiting(wait, timeout)
        return True

    def _send(self, batch: bytes, order: str, on_reply: OnReply) -> None:
        try:
            self._transmit(batch, order, on_reply)
        except NotConnected as error:
            self.end(error)

    # -- the thread that reads replies

    def _accepted(self, turn: _Turn, _: object, error: Exception | None) -> None:
        if error is None:
            self._go_on(turn)
        elif isinstance(error, RequestFailed) and error.code in KINDS:
            self.end(KINDS[error.code](error.message))
        else:
            self.end(NotConnected(str(error)))

    def _asked(self, turn: _Turn | None, _: object, error: Exception | None) -> None:
        if isinstance(error, NotConnected):
            self.end(error)
        elif getattr(error, "code", "") != "backpressure":  # else the batch is there, and gets its own reply
            self._go_on(turn)

    def _go_on(self, ended: _Turn | None) -> None:
        """End a turn, unless that has been done, and send the next batch."""
        if ended and self._turn.get(None) is ended:
            self._turn.clear()
        waiting, turn = self._waiting, _Turn()
        if waiting and not self.failure and self._turn.setdefault(None, turn) is turn:
            self._send(*self._take(waiting), partial(self._accepted, turn))
        self.changed.notify()

    def _take(self, waiting: deque[tuple[bytes, str, int]]) -> tuple[bytes, str]:
        """Return the next batch and its order."""
        first, order, self._taken = waiting.popleft()
        messages, size = [first], len(first)
        for _ in range(min(len(waiting), MOST - 1)):
            data, its_order, added = waiting[0]
            size += len(data)
            if size > BATCH or its_order != order:
                break
            waiting.popleft()
            messages.append(data)
            self._taken = added
        return msgpack.packb(messages), order
