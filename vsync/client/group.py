"""A program's membership in a named process group: one ordered stream of views and messages, equal at every member.

Members that see the same two views one after the other have delivered the same messages between them.
"""

from __future__ import annotations

import contextlib
from typing import Self

from vsync.client.events import Message, View
from vsync.client.inbox import Ended
from vsync.client.membership import Membership, Order, checked_message, translated
from vsync.errors import RequestFailed, VsyncError
from vsync.helpers.timeouts import seconds_to_wait

__all__ = ["Group"]


class Group(Membership):
    """Membership in a named group, and its ordered stream. ``me`` is this member, ``view`` the last view read.

    Iterate over it in one thread: ``for event in group`` returns ``View`` and ``Message``. The loop ends after
    ``leave``, and raises ``NotConnected`` when the session ends. It raises ``RequestFailed`` with code ``denied``
    if the group has got permissions that exclude this user. Events are kept without a limit until they are read.
    """

    def send(
        self, data: bytes, *, order: Order = "agreed", wait: bool = False, timeout: float | None = None
    ) -> None:
        """Multicast ``data`` to all members, this one included, in agreed order.

        ``order="safe"``: a member delivers it only when all members of its view will. That takes about one more
        turn of the ring. ``timeout`` in seconds.

        The call returns when the message is on its way to the node, and waits if very much is. With ``wait`` it
        returns when the message has been delivered here. A message on its way may still be lost with this program
        or the node. If a signal handler raises an exception in the call, the message goes whole or not at all.

        Raises ``MessageTooLarge``, ``Backpressure`` (no room within ``timeout`` seconds, or, with ``wait``, at the
        node: try again), ``NotMember``, ``NotConnected``, ``TimeoutError``. The cause may be an earlier message.
        A safe send with ``wait`` raises ``NotSafe`` if this node was cut off meanwhile.
        """
        if type(data) is not bytes or order != "agreed":  # a busy sender notices the cost of a call
            data = checked_message(data, order)
        if timeout is not None:
            timeout = seconds_to_wait(timeout)
        if not wait:
            self.send_buffer.add(data, order, timeout)
            return
        self.send_buffer.check_size(data)
        self.send_buffer.flush(timeout)
        try:
            self._channel.call("group", "send", self._send_args(data, order), timeout)
        except RequestFailed as error:
            raise translated(error) from None

    def receive(self, timeout: float | None = None) -> View | Message:
        """Return the next event. Raises ``TimeoutError`` after ``timeout`` seconds, and loses nothing by that.

        Raises ``NotMember`` behind the last event of a group that was left; otherwise as the iteration does.
        """
        return self._receive(timeout)

    def leave(self) -> None:
        """Leave the group, after all that was sent. The stream ends with the view without this member. Idempotent.

        Raises the error that has kept messages from the node, unless another call has raised it.
        """
        try:
            self.send_buffer.finish(None)
        except VsyncError:
            self._leave()
            raise
        self._leave()

    def _leave(self) -> None:
        if self._is_left:
            return
        self._stop_sending()
        try:
            self._channel.call("group", "leave", {"group": self.name})
        except VsyncError as error:
            self._has_left(error)
        else:
            self._has_left(None)

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> View | Message:
        for message in self._batch:
            return message
        try:
            while not isinstance(event := self.take(None), Message | View):
                pass
        except Ended:
            raise StopIteration from None
        return event

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object = None, *_: object) -> None:
        with contextlib.suppress(*([VsyncError] if kind else [])):
            self.leave()
