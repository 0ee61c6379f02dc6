"""A program's membership in a named process group: one ordered stream of views and messages, equal at every member.

Members that see the same two views one after the other have delivered the same messages between them.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Mapping
from queue import SimpleQueue
from typing import Any, Literal, Self

from vsync.client.events import Message, View, messages_of
from vsync.client.send_buffer import KINDS, SendBuffer
from vsync.client.view_changes import ViewChange
from vsync.errors import NotConnected, NotMember, RequestFailed, VsyncError
from vsync.ipc.channel import Channel, OnReply
from vsync.timeouts import seconds_to_wait

__all__ = ["Group"]


class Group:
    """Membership in a named group, and its ordered stream.

    Iterate over it in one thread: ``for event in group`` returns ``View`` and ``Message``. The loop ends after
    ``leave``, and raises ``NotConnected`` when the session ends. It raises ``RequestFailed`` with code ``denied``
    if the group has got permissions that exclude this user. Events are kept without a limit until they are read.
    """

    def __init__(self, channel: Channel, name: str, left: Callable[[Group], None]) -> None:
        """For ``Client``, which joins it and is told when it was ``left``."""
        self.name = name
        self.view: View | None = None  #: the last one that was read
        self._channel = channel
        self._left = left
        self._events: SimpleQueue[ViewChange | Message | Iterator[Message] | VsyncError | None] = SimpleQueue()
        self._batch: Iterator[Message] = iter(())  #: messages that came together and have not been read yet
        self._over: VsyncError | None = None
        self._last: ViewChange | None = None
        self._data: dict[tuple[int, int], bytes] = {}  #: of the members by node and session; only views bring it
        self._send_buffer = SendBuffer(self._transmit, len(name.encode()))

    def send(
        self,
        data: bytes,
        *,
        order: Literal["agreed", "safe"] = "agreed",
        wait: bool = False,
        timeout: float | None = None,
    ) -> None:
        """Multicast ``data`` to all members, this one included, in agreed order.

        ``order="safe"``: no member delivers it before all nodes have it. That takes about one more turn of the
        ring. ``timeout`` in seconds.

        The call returns when the message is on its way to the node, and waits if very much is. With ``wait`` it
        returns when the message has been delivered here. A message on its way may still be lost with this program
        or the node. If a signal handler raises an exception in the call, the message goes whole or not at all.

        Raises ``MessageTooLarge``, ``Backpressure`` (no room within ``timeout`` seconds, or, with ``wait``, at the
        node: try again), ``NotMember``, ``NotConnected``, ``TimeoutError``. The cause may be an earlier message.
        """
        if timeout is not None:
            timeout = seconds_to_wait(timeout)
        if not wait:
            self._send_buffer.add(bytes(data), order, timeout)
            return
        self._send_buffer.flush(timeout)
        args = {"group": self.name, "data": bytes(data), "wait": wait, "order": order}
        try:
            self._channel.call("group", "send", args, timeout)
        except RequestFailed as e:
            if e.code in KINDS:
                raise KINDS[e.code](e.message) from None
            raise

    def leave(self) -> None:
        """Leave the group. The stream ends with the view without this member. Idempotent."""
        with contextlib.suppress(VsyncError):
            self._send_buffer.flush()
        self._send_buffer.end(NotMember(f"this session has left {self.name!r}"))
        try:
            self._channel.call("group", "leave", {"group": self.name})
        except RequestFailed as e:
            if e.code != "not_member":
                raise
        except NotConnected:
            return
        self._events.put(None)
        self._left(self)

    def on_push(self, kind: str, data: Mapping[str, Any]) -> None:
        """For ``Client``: an event of this group."""
        if self._data and (sender := data.get("sender")):
            data = {**data, "sender": {**sender, "data": self._data.get((sender["node"], sender["session"]))}}
        if kind == "view":
            self._on_view(data)
        elif kind == "messages":
            self._events.put(messages_of(data))
        elif kind == "message":
            self._events.put(Message.from_dict(data))
        elif kind == "denied":
            self._send_buffer.end(NotMember(data["message"]))
            self._events.put(RequestFailed("denied", data["message"]))

    def _on_view(self, data: Mapping[str, Any]) -> None:
        if "members" in data:
            self._data = {}
        for process in data["left"]:
            self._data.pop((process["node"], process["session"]), None)
        for process in data.get("members", data["joined"]):
            if "data" in process:
                self._data[process["node"], process["session"]] = process["data"]
        self._last = ViewChange(data, self._last)
        self._events.put(self._last)

    def _transmit(self, batch: bytes, order: str, on_reply: OnReply) -> None:
        verb = "sends" if batch else "accepted"
        self._channel.request("group", verb, {"group": self.name, "batch": batch, "order": order}, on_reply)

    def on_close(self, reason: str) -> None:
        """For ``Client``: the session is over."""
        self._send_buffer.end(NotConnected(reason))
        self._events.put(NotConnected(reason))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> View | Message:
        for message in self._batch:
            return message
        if self._over is not None:
            raise self._over
        event = self._events.get()
        if event is None:
            self._events.put(None)  # for the next call
            raise StopIteration
        if isinstance(event, VsyncError):
            self._over = event
            raise event
        if isinstance(event, Message):
            return event
        if isinstance(event, ViewChange):
            self.view = event.view()
            return self.view
        self._batch = event
        return next(event)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.leave()
