"""Why a name is not free: which requests wait, what blocks them, and what those blockers wait for in turn.

The search follows the same edges as the search for deadlocks (``dlm.table.deadlocks.cycles.blockers``). Each
waiting lock is explained once, so a cycle, which the next event would break, ends where it began. The contents of
names that are private to another node are unknown here, and are not followed. Nor is a wait in a lockspace that the
client may not open.

Everything is bounded: people read the answer, and a queue of thousands has the same reason for all of them.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any, cast

from dlm.node.inspection.questions import BATCH, Question
from dlm.node.inspection.recipes import awaited_shards, holders_of, recipe_at
from dlm.node.locks.handles import Session
from dlm.node.locks.lockspace_visibility import hidden_wait, may_see
from dlm.node.node import LockNode
from dlm.node.requests import wait_reasons as waiting
from dlm.protocol.modes import NAMES, NONE, PERMIT
from dlm.protocol.permits import CALLER
from dlm.table.deadlocks.cycles import blockers
from dlm.table.grants.lock import Key, Lock, State
from dlm.table.grants.overdue import without_overdue
from dlm.table.grants.permits import ANCHOR
from dlm.table.grants.resource import Resource
from dlm.table.messages import split_key
from dlm.table.names.history import PLACEMENTS
from dlm.table.table import Table
from dlm.types.recipe_names import SEMAPHORE
from dlm.types.status import Explained

MAX_WAITS = 20  #: waiting locks of one name
MAX_BLOCKERS = 10  #: of one of them
MAX_THEN = 5  #: other waits of one who is waited for
MAX_DEPTH = 20
MAX_ROWS = 500  #: in one answer
PATIENCE_US = 300_000  #: for other nodes: the answer is needed most when the ring stands still

#: The other fields of a hidden wait: every row has all fields.
_NO_DETAILS: dict[str, Any] = {
    "h": 0, "xid": 0, "fence": 0, "held_us": None, "orphan": False, "waited_us": 0, "by": (), "others": 0,
    "together": (), "again": False,
}  # fmt: skip


def explain(service: LockNode, question: Question, key: bytes) -> Iterator[int]:
    """The steps of the question ``why``. Only its own node knows the present use of a cached lock."""
    service.lockspaces.seen(question.session, {"space": question.space})  # it may have waited for its turn
    service.cached.make_way(key)
    chain = _Chain(service.table, service.sessions[question.session], service.private.queued)
    answer, me, now = _answer(service, chain, key), service.replica.me, service.replica.now
    unsure = {name: None for name, lock, _ in chain.holders if lock.cached or not (lock.dated or lock.key[0] == me)}
    holders = chain.holders
    del chain  # its index of the history takes megabytes
    yield from service.questions.rows(question, list(unsure)[:BATCH], now + PATIENCE_US)
    for name, lock, row in holders:
        fence, began = question.uses.get((name, lock.key)) or service.cached.uses.get((name, lock.key), (0, 0))
        if fence > row["fence"]:  # else a conversion came later
            row.update({"fence": fence, "held_us": max(0, now - began)})
    service.host.reply(question.session, question.rid, answer)


def _answer(service: LockNode, chain: _Chain, key: bytes) -> dict[str, Any]:
    """The whole answer as this node knows it, msgpack-able."""
    table = service.table
    entry = None if key in table.vacant else table.find(key)
    space, plain = split_key(key)
    resource = entry.resource if entry is not None else None
    if (
        resource is not None
        and resource in table.waits.overdue.held
        and not without_overdue(resource, table.waits.overdue).locks
    ):
        entry = resource = None
    queue = [] if resource is None else [*resource.converting, *resource.waiting]
    waits = [chain.wait(lock, resource, 0) for lock in queue[:MAX_WAITS] if resource is not None]
    untold = sum(handle.key == key for handle in service.replies.deferred)
    return {
        "name": plain,
        "space": space,
        "position": table.applied,
        "state": "free" if entry is None else PLACEMENTS[entry.placement],
        "owner": (entry.owner or None) if entry is not None else None,
        "known": entry is None or resource is not None,
        "held": []
        if resource is None
        else [chain.party(lock, key) for lock in _holding(table, resource)[:MAX_BLOCKERS]],
        "waits": waits,
        "others": len(queue) - len(waits),
        "untold": untold,
        "withheld": waiting.records(service, key=key),
    }


class _Chain:
    """One explanation in progress."""

    def __init__(self, table: Table, client: Session, private: Iterable[bytes]) -> None:
        self.holders: list[tuple[bytes, Lock, Explained]] = []  #: the locks that hold a mode, with their names
        self._client = client
        self._table = table
        self._told: set[tuple[bytes, Key]] = set()
        self._rows = 0
        self._granted = _granted(table)
        self._unindexed: dict[Key, list[tuple[Lock, Resource]]] = {}  # waits for permits and for private names
        for gate in table.waits.locks.get(ANCHOR, {}).values():
            for lock in gate.waiting:
                if lock.flags & PERMIT and lock.value:
                    xid, owner = CALLER.unpack(lock.value)
                    caller = (0, 0, xid) if xid else (*lock.key[:2], owner)
                    self._unindexed.setdefault(caller, []).append((lock, gate))
        for key in private:
            entry = table.own(key)
            if entry is not None and entry.resource is not None:
                for lock in (*entry.resource.converting, *entry.resource.waiting):
                    self._unindexed.setdefault(lock.waiter, []).append((lock, entry.resource))

    def wait(self, lock: Lock, resource: Resource, depth: int) -> Explained:
        """A lock that waits, and for what."""
        self._rows += 1
        row = self.party(lock, resource.name)
        row.update({"waited_us": self._table.now - lock.since, "by": [], "others": 0})
        row["together"] = [split_key(key)[1] for key in lock.multilock]
        row["again"] = (resource.name, lock.key) in self._told
        if row["again"] or depth >= MAX_DEPTH or self._rows >= MAX_ROWS:
            return row
        self._told.add((resource.name, lock.key))
        found = list(dict.fromkeys(blocker.lock for blocker in blockers(resource, lock)))
        row["by"] = [self._blocker(other, resource, depth) for other in found[:MAX_BLOCKERS]]
        row["others"] = len(found) - len(row["by"])
        if (recipe := recipe_at(self._table, resource)) and recipe[0] == SEMAPHORE:
            holders = islice(holders_of(self._table, row["space"], *recipe), MAX_BLOCKERS)
            row["semaphore"] = recipe[1]
            if shards := awaited_shards(lock, resource):
                row["shards"] = shards
            row["permit_holders"] = [
                {**self.party(holder, permit.name), "how": "holds", "then": []} for holder, permit in holders
            ]
        return row

    def _blocker(self, lock: Lock, resource: Resource, depth: int) -> Explained:
        """One that it waits for. Who holds something does what its owner does; who is ahead waits as well."""
        row = self.party(lock, resource.name)
        row["how"] = "ahead" if lock.mode == NONE else "holds"
        pending = [(lock, resource)] if lock.state is not State.GRANTED else []
        pending += [each for each in self._queued(lock.waiter) if each[0] is not lock]
        shown = [each for each in pending if may_see(self._table.spaces, self._client, split_key(each[1].name)[0])]
        row["then"] = [self.wait(other, where, depth + 1) for other, where in shown[:MAX_THEN]]
        if len(shown) < len(pending):
            row["then"].append(cast(Explained, {**hidden_wait(), **_NO_DETAILS}))
        return row

    def _queued(self, owner: Key) -> list[tuple[Lock, Resource]]:
        """All that an owner waits for, as far as this node knows."""
        found = [*self._table.waits.queued.get(owner, {}).items(), *self._unindexed.get(owner, ())]
        return sorted(found, key=lambda each: (each[1].name, each[0].key))

    def party(self, lock: Lock, key: bytes) -> Explained:
        """Whose lock it is. ``since_us``: when it was granted what it holds, if that is known."""
        space, name = split_key(key)
        node, session, h = lock.key
        at = self._granted.get((key, lock.key)) if lock.mode != NONE else None
        row: Explained = {
            "name": name,
            "space": space,
            "node": node,
            "session": session,
            "h": h,
            "pid": lock.pid,
            "program": lock.program,
            "xid": lock.requester.xid,
            "mode": None if lock.mode == NONE else NAMES[lock.mode],
            "asked": None if lock.state is State.GRANTED else NAMES[lock.asked],
            "fence": lock.fence,
            "held_us": None if at is None else self._table.now - at,
            "orphan": lock.orphan,
        }
        if lock.mode != NONE:
            self.holders.append((key, lock, row))
        return row


def _holding(table: Table, resource: Resource) -> list[Lock]:
    locks = without_overdue(resource, table.waits.overdue).locks
    return [lock for _, lock in sorted(locks.items()) if lock.mode != NONE]


def _granted(table: Table) -> dict[tuple[bytes, Key], int]:
    """When each lock was given the mode it holds, as far as the history goes. Local clock."""
    history = table.history
    return {
        (row[1], row[3]): at
        for ring in (history.shared, history.own)
        for row, at, *_ in ring
        if row[2] in ("granted", "converted", "resumed")
    }
