"""Joins a replica's group again after its session has ended. Nothing here waits."""

from __future__ import annotations

from vsync.client.inbox import Inbox
from vsync.client.membership import Membership
from vsync.client.redial import Redial
from vsync.client.session_groups import SessionGroups
from vsync.errors import NotConnected, RequestFailed
from vsync.ipc.channel import CLOSED_BY_PROGRAM
from vsync.ipc.reply import Reply

POLL_S = 0.5  #: between attempts to join at a node that has no room
PATIENCE_S = 10.0  #: how long after the session's end calls without a timeout still wait for a new one
_LASTING_REFUSALS = ("denied", "exists", "invalid")


class Rejoin:
    """The time from the end of the ``former`` membership to the next one. Call ``poll``, and finally ``close``."""

    def __init__(self, redial: Redial, former: Membership, data: bytes, now: float) -> None:
        self.inbox = Inbox(former.name)  #: has no events, but is woken when ``poll`` has something to do
        self._redial, self._former, self._data = redial, former, data
        self._due = now + PATIENCE_S
        self._refusal = ""
        self._attempt: tuple[SessionGroups, Membership, Reply] | None = None
        redial.changed.listeners.add(self.inbox.wake)

    def poll(self) -> Membership | None:
        """Return the new membership, if there is one. Raises if there will never be one."""
        if self._redial.closed:
            raise NotConnected(CLOSED_BY_PROGRAM)
        if self._redial.has_stopped():
            raise NotConnected(f"the node has stopped: {self.cause()}")
        if self._attempt is None:
            self._request()
            return None
        session, group, reply = self._attempt
        if not reply.settled:
            return None
        self._attempt = None
        if reply.error is None:
            return group
        session.forget(group)
        if isinstance(reply.error, RequestFailed) and reply.error.code in _LASTING_REFUSALS:
            raise reply.error
        self._refusal = str(reply.error)
        return None

    def is_overdue(self, now: float) -> bool:
        """True if the daemon has been away for longer than a restart takes."""
        self._due = max(self._due, now + self._redial.restart_wait_s())
        return now >= self._due

    def cause(self) -> str:
        """Return why there is no membership, for people."""
        if self._attempt is not None:
            return "its node has not yet let it join again"
        return self._redial.failure or self._refusal or str(self._former.send_buffer.failure)

    def error(self) -> NotConnected:
        """Return the error of a call that cannot wait any longer."""
        return NotConnected(f"the replica of {self._former.name!r} is still trying to reconnect: {self.cause()}")

    def close(self) -> None:
        """Stop trying."""
        self._redial.changed.listeners.discard(self.inbox.wake)
        if self._attempt is not None:
            session, group, reply = self._attempt
            session.undo_join(group, reply)
        self._redial.close_if_unused()

    def _request(self) -> None:
        if (session := self._redial.session()) is None:
            return
        group, reply = session.new_group(type(self._former), self._former.name), Reply()
        try:
            verb, args = session.join(group, self._data, None)
        except NotConnected:
            return
        self._attempt = session, group, reply
        reply.then(self.inbox.wake)
        session.channel.request("group", verb, args, reply.settle)
