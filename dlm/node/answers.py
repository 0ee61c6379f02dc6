"""What only this node knows about a name, for questions of its own clients and of other nodes.

It knows the locks of its private names, when its clients made their requests, and which cached locks are in use.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from dlm.modes import NONE
from dlm.node import listing
from dlm.node.blocking_callbacks import BlockingCallbacks
from dlm.node.handles import Sessions
from dlm.replication.replica import Replica
from dlm.table.directory import Placement
from dlm.table.resource import Key, Resource

__all__ = ["Answer", "Answers"]

ANSWER_BYTES = 1 << 16  #: of one message, unless its first name needs more

#: A name; its row if it is private and has locks; if it is shared, when this node's locks were requested.
Answer = tuple[bytes, listing.Row | None, Sequence[tuple[Key, int]] | None]


class Answers:
    """Makes the answers of one node. It remembers no question: the other node asks again for what is missing."""

    def __init__(self, replica: Replica, sessions: Sessions, callbacks: BlockingCallbacks) -> None:
        self._replica = replica
        self._sessions = sessions
        self._callbacks = callbacks

    def about(self, keys: Iterable[bytes], fresh: bool, began: int) -> list[Answer]:
        """Return the answers that this node can give now, as many as fit into one message."""
        found: list[Answer] = []
        size = 0
        for key in keys if self._replica.open else ():
            answer = self._answer(key, fresh, began)
            if answer is not None:
                size += listing.size(answer)
                if found and size > ANSWER_BYTES:
                    break
                found.append(answer)
        return found

    def _answer(self, key: bytes, fresh: bool, began: int) -> Answer | None:
        entry, resource = listing.look(self._replica.table, key)
        if entry is None:
            return key, None, None
        if resource is None or self.asks_clients(resource, fresh, began):
            return None
        if entry.placement is Placement.PRIVATE:
            return key, listing.row(key, entry, resource), None
        return key, None, [(who, lock.since) for who, lock in resource.locks.items() if who[0] == self._replica.me]

    def asks_clients(self, resource: Resource, fresh: bool, began: int) -> bool:
        """Ask this node's clients whether they use their cached locks. True while a reply is missing.

        A lock that was requested after the question ``began`` has been in use since, so a busy client does not
        delay the answer for ever. Only a fresh question disturbs a program that caches on purpose.
        """
        missing = False
        for (node, number, h), lock in resource.locks.items():
            if not lock.cached or node != self._replica.me or lock.since > began:
                continue
            session = self._sessions.get(number)
            handle = session.handles.get(h) if session is not None and (fresh or session.caches_private) else None
            if handle is not None and handle.mode != NONE:
                self._callbacks.ask_if_used(handle, self._replica.now)
                missing = True
        return missing
