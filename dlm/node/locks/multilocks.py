"""Requests for several locks, granted together or not at all: how they reach the table, and how they end."""

from __future__ import annotations

from collections.abc import Iterable

from dlm.node.locks.handles import Handle, MultiLock, Sessions
from dlm.node.locks.private_names import PrivateNames
from dlm.node.locks.replies import Replies
from dlm.protocol.arguments import split_by_size
from dlm.protocol.modes import FORCEUNLOCK, IVVALBLK, PW
from dlm.table import bodies
from dlm.table.copies.table_copy import Replica
from dlm.table.deadlocks.breaking import enter_multilock
from dlm.table.effects import Effects
from dlm.table.grants.lock import Lock
from dlm.table.messages import Kind
from dlm.table.multilock import Part
from dlm.types.names import MAX_TOGETHER

MAX_BATCH = MAX_TOGETHER  #: locks in one request
UNIT = 128  #: bytes of names that weigh as much as one lock

Released = tuple[Handle, int, bytes | None]  #: a handle that ends, with flags and value block


def weight(keys: Iterable[bytes]) -> int:
    """How many locks a part of a multi-lock counts for: each part carries the names of all."""
    return 1 + sum(len(key) for key in keys) // UNIT


class MultiLocks:
    """Those of one node's clients."""

    def __init__(self, replica: Replica, sessions: Sessions, replies: Replies, private: PrivateNames) -> None:
        self._replica = replica
        self._sessions = sessions
        self._replies = replies
        self._private = private

    def ask(self, multilock: MultiLock) -> None:
        """Make the request: at once if all names are private to this node, else as one message."""
        replica, first = self._replica, multilock.first
        who = self._sessions[first.session].who
        asked: list[tuple[bytes, int, int]] = []
        for handle in multilock.handles:
            assert handle.request is not None
            handle.sent = True
            asked.append((handle.key, handle.request.mode, handle.request.flags))
        if self._private.queued:
            self._private.yield_if_crowded(multilock.keys)
        if not self._private.all_local(multilock.keys):
            whose = who.pid, who.name, first.xid, first.owner
            body = bodies.LockAll(first.session, first.h, tuple(asked), *whose)
            replica.send(Kind.LOCK_ALL, body, multilock.keys)
            return
        entering: list[Part] = []
        for h, (key, mode, flags) in enumerate(asked, first.h):
            resource = replica.table.local(key)
            assert resource is not None
            whose_here = who.pid, who.name, replica.now, first.xid, first.owner
            lock = Lock((replica.me, first.session, h), mode, flags, None, *whose_here)
            lock.multilock = multilock.keys
            entering.append((resource, lock))
        out: Effects = []
        enter_multilock(replica.table, entering, out)
        self._private.done_in_all(multilock.keys, out)

    def cancel(self, multilock: MultiLock, flags: int) -> None:
        """Withdraw the request, here or in the order: all of it, or nothing if the grant came first."""
        session = multilock.first.session
        if self._private.all_local(multilock.keys):
            for handle in multilock.handles:
                self._private.operate(Kind.CANCEL, handle.key, session, handle.h, 0, flags, None)
        else:
            locks = tuple((handle.key, handle.h) for handle in multilock.handles)
            self._replica.send(Kind.CANCEL_ALL, bodies.CancelAll(session, flags, locks), multilock.keys)

    def withdraw(self, multilock: MultiLock, asked: Handle, rid: int) -> None:
        """One of the handles ends, and so all of them do, granted or not: the client has no reply yet."""
        if not multilock.first.sent:
            asked.unlock_rid = rid
            self._replies.all_ended(multilock)
        else:
            self.unlock(asked.session, rid, [(handle, 0, None) for handle in multilock.dissolve()])

    def unlock(self, session: int, rid: int, asked: Iterable[Released]) -> None:
        """End these handles of one session. What this node does not decide alone goes in one message."""
        replica = self._replica
        rest: list[tuple[bytes, int, int, bytes | None]] = []
        last: Handle | None = None
        writes = ends_facts = False
        for handle, flags, value in _with_parts(asked):
            handle.ending, handle.writes = True, handle.mode >= PW and bool(flags & IVVALBLK or value is not None)
            handle.writes |= bool(self._sessions.keep_time(handle))  # as in ``Operations.unlock``
            flags |= FORCEUNLOCK
            if not handle.sent:
                self._replies.ended(handle)
            elif not self._private.unlock_here(handle, flags, value):
                rest.append((handle.key, handle.h, flags, value))
                last = handle
            writes = writes or handle.writes
            ends_facts = ends_facts or (handle.writes and handle.key in replica.table.facts.rows)
        if last is not None:
            last.unlock_rid, last.writes, last.ends_facts = rid, writes, ends_facts
        for rows in split_by_size(rest, lambda row: len(row[3] or b"")):
            replica.send(Kind.UNLOCK_ALL, bodies.UnlockAll(session, tuple(rows)), [key for key, *_ in rows])
        if last is None or (replica.frozen and not writes):
            replica.host.reply(session, rid, {})  # it leaves in the next primary view
            if last is not None:
                last.unlock_rid = 0


def _with_parts(asked: Iterable[Released]) -> Iterable[Released]:
    """The same, with all handles that wait for one reply together with one of them."""
    for handle, flags, value in list(asked):
        if handle.multilock is not None:
            yield from ((each, 0, None) for each in handle.multilock.dissolve())
        elif not handle.ending:
            yield handle, flags, value
