"""A session's membership in a group, without a call that waits. ``Group`` and ``AsyncGroup`` add those."""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any, Literal

from vsync.client.events import Message, Process, StateEvent, batch_of, messages_of
from vsync.client.inbox import EVENT_BYTES, Ended, Inbox, ViewChange
from vsync.client.send_buffer import KINDS, SendBuffer
from vsync.errors import ForkedProcess, NotConnected, NotMember, RequestFailed, VsyncError
from vsync.ipc.channel import Channel, OnReply
from vsync.ipc.reply import Reply
from vsync.ipc.socket_channel import SocketChannel

Order = Literal["agreed", "safe"]

MESSAGE_BYTES = 50  #: counted for each unread message besides its contents


class Membership(Inbox):
    """What has come in a group, and what is on its way there."""

    _gone: Reply | None = None  #: after an interrupted join or an overflow: comes when it has left
    me: Process  #: This member, as it appears in :attr:`vsync.View.members` and :attr:`vsync.Message.sender`.
    _confirms = False  #: a replica tells of each write itself, so the end of the session need not
    _receives = True

    def __init__(self, channel: Channel, name: str, left: Callable[[Membership], None]) -> None:
        """For the session, which joins it and is told when it was ``left``."""
        super().__init__(name)
        self._send_buffer = SendBuffer(self._transmit)
        self._channel = channel
        self._left = left
        self._reporter: Callable[[], bytes] | None = None  #: describes a replica for ``vsync groups``
        self._is_left = False  #: the session may have joined the same name again
        self._data: dict[tuple[int, int], bytes] = {}  #: of the members by node and session; only views bring it

    def stop_receiving(self) -> None:
        """Before the join: keep no events. The node still sends them, as it does to every member."""
        self._receives = False
        self._over = RequestFailed("invalid", f"{self.name!r} was joined with receive=False, so it has no events")

    def _has_lost_session(self) -> bool:
        """For replicas: true once the session has ended, even if events are still unread."""
        return self._channel.end_reason is not None

    def _on_push(self, kind: str, data: Mapping[str, Any]) -> None:
        """For the session: an event of this group."""
        if self._has_overflowed or not (self._receives or kind in ("view", "denied")):
            return
        if self._data and (sender := data.get("sender")) and "data" not in sender:
            data = {**data, "sender": {**sender, "data": self._data.get((sender["node"], sender["session"]))}}
        if kind == "messages":
            batch = batch_of(data)
            self._put(messages_of(data, batch), _size_of(batch))
        elif kind == "message":
            self._put(Message._from_dict(data), _size_of((data["data"],)))
        elif kind == "survey":
            self._report()
        elif kind == "view" and not self._receives:
            self._note_members(data)
            self._last = ViewChange(data, self._last)
            self.view = self._last.view()  # a safe send needs to know whether it is primary
        else:
            if kind == "view":
                self._note_members(data)
            elif kind == "denied":
                self._send_buffer.end(NotMember(data["message"]))
            super()._on_push(kind, data)

    def _on_close(self, reason: str) -> None:
        """For the session: it is over."""
        self._send_buffer.end(NotConnected(reason))
        super()._on_close(reason)

    def _on_fork(self, error: VsyncError) -> None:
        """For the session: what is on its way is the parent's."""
        self._send_buffer = SendBuffer(self._transmit)
        self._send_buffer.end(error)
        super()._on_fork(error)

    def _ask_states(self, verb: str, args: Mapping[str, Any], on_reply: OnReply) -> None:
        """For replicas: ask about the state of this name. The reply is an event, in its place among the pushes."""

        def replied(result: object, error: Exception | None) -> None:
            self._put(StateEvent("answer", partial(on_reply, result, error)))

        self._channel.request("states", verb, {"group": self.name, **args}, replied)

    def _ask_states_and_wait(self, verb: str, reply: Reply, seconds: float) -> None:
        """For replicas in threads: ask, and wait for the reply in this thread."""
        if isinstance(self._channel, SocketChannel):
            self._channel.exchange("states", verb, {"group": self.name}, reply, seconds)
        else:
            self._channel.request("states", verb, {"group": self.name}, reply.settle)
        if not reply.settled and not reply.is_overdue:
            self._channel.wait_for(reply, seconds)

    def _on_state_push(self, kind: str, data: Mapping[str, Any]) -> None:
        """For the session. The node sends only so much before the replica asks for more."""
        if self._receives:
            self._put(StateEvent(kind, data))

    def _report(self) -> None:
        """For replicas: tell the node what ``reporter`` returns."""
        if self._reporter is not None:
            with contextlib.suppress(NotConnected):
                self._channel.post("group", "report", {"group": self.name, "data": self._reporter()})

    def _start_leaving(self) -> Reply:
        """Leave when all messages have been accepted. Return the reply that tells of it."""
        buffer, left = self._send_buffer, Reply()
        turns = itertools.count()  # two threads may find the buffer idle

        def answered(_: object, error: Exception | None) -> None:
            try:
                self._has_left(error)
                left.settle(None, None)
            except VsyncError as refusal:
                left.settle(None, refusal)

        def leave_if_idle() -> None:
            if buffer.is_idle() and next(turns) == 0:
                buffer.changed.listeners.discard(leave_if_idle)
                self._stop_sending()
                try:
                    self._channel.request("group", "leave", {"group": self.name}, answered)
                except ForkedProcess as error:
                    left.settle(None, error)

        if self._is_left:
            left.settle(None, None)
        else:
            buffer.changed.listeners.add(leave_if_idle)
            leave_if_idle()
        return left

    def _note_members(self, view: Mapping[str, Any]) -> None:
        if self._last is None and view["joined"]:
            self.me = Process._from_dict({**view["joined"][0], "reason": ""})
        if "members" in view:
            self._data = {}
        for process in view["left"]:
            self._data.pop((process["node"], process["session"]), None)
        for process in view.get("members", view["joined"]):
            if "data" in process:
                self._data[process["node"], process["session"]] = process["data"]

    def _transmit(self, batch: bytes, order: str, on_reply: OnReply) -> None:
        if batch:
            self._channel.request("group", "sends", {"group": self.name, "batch": batch, "order": order}, on_reply)
        else:
            self._channel.request("group", "accepted", {"group": self.name}, on_reply)

    def _send_args(self, data: bytes, order: str) -> dict[str, Any]:
        """Return the arguments of a send that waits."""
        primary = self.view is not None and self.view.primary
        return {"group": self.name, "data": data, "wait": True, "order": order, "primary": primary}

    def _stop_sending(self) -> None:
        self._send_buffer.end(NotMember(f"this session has left {self.name!r}"))

    def _has_left(self, error: Exception | None) -> None:
        """The reply to ``leave`` has come."""
        if isinstance(error, NotConnected):
            return
        if error is not None and getattr(error, "code", "") != "not_member":
            raise error
        self._is_left = True
        self._put(Ended(f"this session has left {self.name!r}"))
        self._left(self)

    def _overflow(self) -> RequestFailed:
        """The others must not take a member for present that misses their messages."""
        error = super()._overflow()
        self._send_buffer.end(NotMember(error.message))
        self._gone = Reply()
        self._ask_to_leave(self._gone)
        return error

    def _ask_to_leave(self, gone: Reply) -> None:
        def answered(_: object, error: Exception | None) -> None:
            if getattr(error, "code", "") == "backpressure":
                self._ask_to_leave(gone)
            else:
                self._is_left = True
                self._left(self)
                gone.settle(None, None)

        self._channel.request("group", "leave", {"group": self.name}, answered)

    def _remedy(self) -> str:
        return "it is no longer a member. Read the events faster, or join with receive=False if you only send"

    def _end_was_read(self) -> None:
        self._send_buffer.dropped = False


def _size_of(messages: Sequence[bytes]) -> int:
    return EVENT_BYTES + MESSAGE_BYTES * len(messages) + sum(map(len, messages))


def checked_message(data: bytes, order: str) -> bytes:
    """Return a message as ``bytes``. Raises ``TypeError``, and ``RequestFailed`` for an unknown order."""
    if order != "agreed" and order != "safe":
        raise RequestFailed("invalid", f"order must be 'agreed' or 'safe', not {order!r}")
    if type(data) is bytes:
        return data
    if isinstance(data, str | int) or data is None:
        raise TypeError(f"a message must be bytes, not {type(data).__name__}: encode it first")
    return bytes(data)


def translated(error: Exception) -> Exception:
    """Return the exception for programs that belongs to a refused send."""
    return KINDS[error.code](error.message) if isinstance(error, RequestFailed) and error.code in KINDS else error
