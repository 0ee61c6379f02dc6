"""A program's membership in a named process group: one ordered stream of views and messages, equal at every member.

Members that see the same two views one after the other have delivered the same messages between them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable
from typing import Self

from vsync.client.events import Message, View
from vsync.client.inbox import Ended
from vsync.client.membership import Membership, Order, checked_message, translated
from vsync.client.unsent import send_at_exit
from vsync.errors import RequestFailed, VsyncError
from vsync.flows.server_exit import call_unless_exiting
from vsync.helpers.timeouts import seconds_to_wait
from vsync.ipc.channel import Channel


class Group(Membership):
    """A membership in a process group, with the group's ordered stream of events.

    :meth:`vsync.Client.join` returns this object. Exiting its ``with`` block leaves the group.

    ``for event in group`` yields :class:`~vsync.View` and :class:`~vsync.Message` objects. Read the events from one
    thread only. A program that only sends must join with ``receive=False``.

    The loop finishes after :meth:`~vsync.Group.leave`. It raises :exc:`~vsync.NotConnected` if the session closes,
    and :exc:`~vsync.RequestFailed` with the code ``denied`` if the group acquires permissions that exclude this
    user. A member that leaves 64 MiB of events unread is removed from the group. It can still read those events,
    and then gets :exc:`~vsync.RequestFailed` with the code ``slow``. Call ``leave()`` before you join again.
    """

    def __init__(self, channel: Channel, name: str, left: Callable[[Membership], None]) -> None:
        super().__init__(channel, name, left)
        send_at_exit(self)

    def send(
        self, data: bytes, *, order: Order = "agreed", wait: bool = False, timeout: float | None = None
    ) -> None:
        """Send a message to all members, including this one. All members receive messages in the same order.

        By default, the call returns as soon as the message is queued for the node, and blocks only while the send
        buffer is full. A queued message can still be lost if this program or its node fails, and an exception may
        have been caused by an earlier message. If a signal handler raises an exception during the call, the message
        is sent either completely or not at all. A program that exits normally waits up to 10 seconds until the node
        has accepted the queued messages, and otherwise logs an error.

        Args:
            data: The message, up to 1 MiB.
            order: ``"agreed"`` or ``"safe"``. A member delivers a safe message only when it is certain that all
                members of its view will deliver it. This takes about one more rotation of the ring's token.
            wait: Return only after the message has been delivered locally.
            timeout: How many seconds to wait. ``None`` waits forever.

        Raises:
            MessageTooLarge: The message exceeds the size limit.
            Backpressure: The send buffer stayed full for ``timeout`` seconds or, with ``wait=True``, the node's
                queue is full. Try again later.
            NotSafe: The node was partitioned during a send with ``order="safe"`` and ``wait=True``.
            NotMember: This session is no longer a member of the group.
            NotConnected: The session is closed.
            TimeoutError: With ``wait=True``, the delivery was not confirmed in time.
            RequestFailed: ``order`` has an unknown value (code ``invalid``).
            TypeError: ``data`` is not bytes-like. Encode strings first.
        """
        if type(data) is not bytes or order != "agreed":  # a busy sender notices the cost of a call
            data = checked_message(data, order)
        if timeout is not None:
            timeout = seconds_to_wait(timeout)
        if not wait:
            self._send_buffer.add(data, order, timeout)
            return
        self._send_buffer.check_size(data)
        self._send_buffer.flush(timeout)
        try:
            call_unless_exiting(self._channel, "group", "send", self._send_args(data, order), timeout)
        except RequestFailed as error:
            raise translated(error) from None

    def receive(self, timeout: float | None = None) -> View | Message:
        """Wait for the next view or message, and return it.

        Args:
            timeout: How many seconds to wait. ``None`` waits forever.

        Raises:
            TimeoutError: No event arrived in time. A timeout never loses an event.
            NotMember: This member has left the group, and all remaining events have been read.
            NotConnected: The session is closed.
            RequestFailed: The group's permissions now exclude this user (code ``denied``), too many events were
                unread (``slow``), or the member has joined with ``receive=False`` (``invalid``).
        """
        return self._receive(timeout)

    def leave(self) -> None:
        """Send all buffered messages, then leave the group. Calling this method again has no effect.

        The last event in the stream is the view that no longer contains this member.

        Raises:
            VsyncError: An error prevented buffered messages from reaching the node, and no earlier call has raised
                that error. See :meth:`~vsync.Group.send` for the subclasses.
        """
        try:
            self._send_buffer.finish(None)
        except VsyncError:
            self._leave()
            raise
        self._leave()

    def _leave(self) -> None:
        if self._is_left:
            return
        self._stop_sending()
        try:
            call_unless_exiting(self._channel, "group", "leave", {"group": self.name})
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
            while not isinstance(event := self._read(None), Message | View):
                pass
        except Ended:
            raise StopIteration from None
        return event

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object = None, *_: object) -> None:
        with contextlib.suppress(*([VsyncError] if kind else [])):
            self.leave()
