"""Replies that confirm a change of the table: a KEEP, a write of a value block, an administrative request.

A node may deliver its own message before any other has received it, and the message is lost if the others continue
without this node. So these replies wait until all members have the change. They leave in the order of the table.
A reply about a fact then also waits for a quorum of disks, in a queue of its own, so that it delays no other.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

from dlm.node.jobs import PacedJobs
from dlm.node.locks.deferred_replies import (
    Confirmation,
    DeferredReplies,
)
from dlm.node.locks.handles import BY_NODE, Handle, Sessions
from dlm.protocol.arguments import BadArgument
from dlm.table.copies.table_copy import Replica
from vsync.types.views import RingId

UNCONFIRMED = "this node dropped out of the cluster before it could reply, so the result is unknown"


class Confirmations:
    """The confirmations that one node owes its clients."""

    def __init__(
        self, replica: Replica, sessions: Sessions, deferred: DeferredReplies, ahead: Mapping[int, int]
    ) -> None:
        self._replica = replica
        self._sessions = sessions
        self._host = replica.host
        self._deferred = deferred
        self._ahead = ahead
        self.keeps = 0  #: locks that the table has kept for this node
        self.repeats_keep: Callable[[Handle], bool] = lambda handle: False  #: True: another KEEP has been sent

    def reply_when_stable(self, session: int, rid: int, result: Confirmation) -> None:
        """Reply as soon as all members have everything that this node has applied so far."""
        self._deferred.wrote(self._replica.table.applied, session, rid, self._replica.now, result)
        self._host.ask_receipts()
        self.send_stable()

    def reply_when_stored(self, session: int, rid: int, result: Confirmation, position: int | None = None) -> None:
        """The same, but a quorum must also have stored the facts up to a position; by default all so far."""
        needed = self._replica.table.facts.last if position is None else position

        def on_stable(is_stable: bool) -> None:
            if is_stable and not self._replica.is_stored(needed):
                self._deferred.unstored_writes.append((needed, session, rid, result))
            else:
                self._send(session, rid, result, is_stable)

        if not self._replica.is_stored(needed):
            self._replica.store.listen()
        self.reply_when_stable(session, rid, on_stable)

    def confirm_sent(
        self, jobs: PacedJobs, session: int, rid: int, result: Callable[[], Confirmation], *, is_fact: bool = False
    ) -> None:
        """Reply as soon as all members have everything that this node has sent so far. A fact is stored first."""

        def job(membership: RingId) -> Iterator[int]:
            yield from jobs.delivered()
            if self._replica.outbox.ring == membership:
                (self.reply_when_stored if is_fact else self.reply_when_stable)(session, rid, result())
            else:
                self._host.refuse(session, rid, "lost", UNCONFIRMED)

        if rid:
            jobs.start(job(self._replica.outbox.ring))

    def send_stable(self) -> None:
        """Send the replies whose position all members have by now."""
        if self._replica.may_reply:
            for session, rid, result in self._deferred.take_writes(self._replica.replay_log.stable):
                if callable(result):
                    result(True)
                elif rid == BY_NODE:
                    self._host.push(session, "dlm", "kept", result)
                else:
                    self._host.reply(session, rid, result)

    def send_stored(self) -> None:
        """Send the replies whose facts a quorum has stored by now."""
        if self._replica.may_reply:
            waiting, self._deferred.unstored_writes = self._deferred.unstored_writes, []
            for each in waiting:
                if self._replica.is_stored(each[0]):
                    self._send(*each[1:], True)
                else:
                    self._deferred.unstored_writes.append(each)

    def drop_all(self) -> None:
        """This node's membership has ended, so the results are unknown."""
        unstored, self._deferred.unstored_writes = self._deferred.unstored_writes, []
        for session, rid, result in (*(each[1:] for each in unstored), *self._deferred.take_writes(None)):
            if callable(result) or rid != BY_NODE:
                self._send(session, rid, result, False)

    def _send(self, session: int, rid: int, result: Confirmation, is_confirmed: bool) -> None:
        if callable(result):
            result(is_confirmed)
        elif is_confirmed:
            self._host.reply(session, rid, result)
        else:
            self._host.refuse(session, rid, "lost", UNCONFIRMED)

    # -- kept locks

    def keep_done(self, handle: Handle, done: bool) -> None:
        """The client may rely on a KEEP when all members have it (M1)."""
        if not done or not self._sessions.has_ticket(handle):  # a step back may be on its way already
            self.refuse_keep(handle, "not_supported", "this lock cannot be kept")
            self._sessions.drop_ticket(handle)
            return
        if self.repeats_keep(handle):
            return
        keep_us = self._sessions.keep_time(handle)
        self.keeps += bool(keep_us)
        rid, handle.keep_rid = handle.keep_rid, 0
        if rid:
            result = {"keep_us": keep_us, "generation": self._generation(handle)}
            self.add_watermark(handle, result)
            if rid == BY_NODE:
                result["h"] = handle.h
            reply = partial(self._confirm_keep, self._replica.outbox.ring, handle.session, rid, result)
            self._replica.keep.when_stored(keep_us, self._replica.now, reply)

    def _confirm_keep(
        self, membership: RingId, session: int, rid: int, result: Confirmation, is_stored: bool
    ) -> None:
        """The table has the new ticket even after a failure, so that must not look like a refusal (M13)."""
        if is_stored and membership == self._replica.outbox.ring:
            self.reply_when_stable(session, rid, result)
        elif rid != BY_NODE:
            text = UNCONFIRMED if is_stored else "the node cannot write its state directory"
            self._host.refuse(session, rid, "lost", text)

    def refuse_keep(self, handle: Handle, code: str = "lost", text: str = "the handle is closed") -> None:
        """Refuse the request to keep this lock, if its client has made one."""
        rid, handle.keep_rid = handle.keep_rid, 0
        if rid and rid != BY_NODE:
            self._host.refuse(handle.session, rid, code, text)

    def add_watermark(self, handle: Handle, reply: dict[str, Any]) -> None:
        """Tell the client above which fencing token a late reply to RESUME counts (M23)."""
        if (watermark := self._replica.table.spaces.watermark(handle.key)) is not None:
            reply["watermark"] = watermark

    def tell_unkept(self, handle: Handle) -> None:
        """Tell a client that the node has removed a ticket. The push must not overtake the reply that gave it."""

        def push(is_stable: bool) -> None:
            self._host.push(handle.session, "dlm", "unkept", {"h": handle.h})

        if self._deferred.writes:
            self.reply_when_stable(handle.session, 0, push)
        else:
            push(True)

    def _generation(self, handle: Handle) -> int:
        return self._replica.lease.generation + self._ahead.get(handle.session, 0)

    # -- releases

    def released(self, handle: Handle) -> None:
        """Reply to a release. If it has written a value block or has observers, wait until all members have it."""
        table = self._replica.table
        wrote = handle.writes and table.history.last_write == table.applied
        facts = table.facts
        needed = handle.writes and (facts.last if handle.ends_facts else facts.needed(handle.key))
        if needed > facts.confirmed:
            reply = partial(self._confirm_write, handle.session, handle.unlock_rid)
            self.reply_when_stored(handle.session, handle.unlock_rid, reply, needed)
        elif (wrote or handle.label is not None) and table.applied > self._replica.replay_log.stable:
            reply = partial(self._confirm_write, handle.session, handle.unlock_rid)
            self._deferred.wrote(table.applied, handle.session, handle.unlock_rid, self._replica.now, reply)
            self._host.ask_receipts()
        else:
            self._host.reply(handle.session, handle.unlock_rid, {})

    def released_without_value(self, jobs: PacedJobs, session: int, rid: int, refusal: BadArgument) -> None:
        """Reply to a release whose value was refused. Like a success, that says that the lock is free."""

        def refuse(is_stable: bool) -> None:
            code, text = (refusal.code, str(refusal)) if is_stable else ("lost", UNCONFIRMED)
            self._host.refuse(session, rid, code, text)

        self.confirm_sent(jobs, session, rid, lambda: refuse)

    def _confirm_write(self, session: int, rid: int, is_stable: bool) -> None:
        if is_stable:
            self._host.reply(session, rid, {})
        else:
            self.refuse_write(session, rid)

    def refuse_write(self, session: int, rid: int) -> None:
        """Tell a client that the write of its release may be lost."""
        text = "the lock is released, but it is not known whether its value block was written"
        self._host.refuse(session, rid, "lost", text)
