"""Which users may drop or adopt *orphans*: persistent locks whose sessions have ended.

The lock table does not record users. So the node whose clients they were decides, and asks no other: what it drops,
it drops by the release of each single lock.
"""

from __future__ import annotations

from collections.abc import Iterator

from dlm.node.locks.handles import Handle, Sessions
from dlm.node.locks.orphans import Orphan
from dlm.table.copies.table_copy import Replica
from dlm.table.messages import Kind, split_key
from vsync.service import Credentials
from vsync.types.limits import user_of


def administers(replica: Replica, who: Credentials) -> bool:
    """True if this session of this node is an operator's."""
    return who.is_operator(replica.host.config.uid)


def acting_uid(replica: Replica, who: Credentials) -> int:
    """Return the user as whom a session drops locks: 0 for an operator.

    Only the session's own node can tell. The daemon of another node may run under the id of an ordinary user here.
    """
    return 0 if administers(replica, who) else who.uid


def may_drop(replica: Replica, uid: int, lock: Orphan | Handle) -> bool:
    """True if the lock was this user's, or the user owns its lockspace or is 0. ``uid`` is an ``acting_uid``."""
    if uid in (0, user_of(lock.uid)):
        return True
    space = replica.table.spaces.get(split_key(lock.key)[0])
    return space is not None and space.owned_by(uid)


def may_adopt(replica: Replica, sessions: Sessions, uid: int, key: bytes) -> bool:
    """True if a request for the orphan on this name can only get one that this user may have.

    Which one it gets is decided in the order, perhaps after changes that are still on their way: so all count.
    """
    return all(may_drop(replica, uid, orphan) for orphan in _on(replica, sessions, key))


def _on(replica: Replica, sessions: Sessions, key: bytes) -> Iterator[Orphan]:
    """Yield the orphans on a name: in the table, behind its handover, and in messages that are on their way."""
    entry = replica.table.find(key)
    locks = [(session, h) for session, numbers in replica.table.own_locks(key).items() for h in numbers]
    locks += [(op.session, op.h) for op in (entry.postponed if entry else ())]
    locks += [(session, h) for session, ended in replica.outbox.bodies(Kind.END, key) for _, h in ended]
    for session, h in locks:
        orphan = sessions.orphans.get(session, h)
        if orphan is not None and orphan.key == key:
            yield orphan
