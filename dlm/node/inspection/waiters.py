"""The requests that wait, and what blocks them: for ``dlm ls --waiting`` and for the status.

A private name becomes shared when a request has waited there for ``YIELD_AFTER_US``. So every node has all longer
waits of the cluster in its table, and the work grows with the waiters, not with the names.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from itertools import islice
from typing import cast

from dlm.node.inspection.recipes import awaited_shards, holders_of, recipe_at
from dlm.node.locks.private_names import PrivateNames
from dlm.protocol.modes import COMPATIBLE, NAMES, NONE
from dlm.table.copies.table_copy import Replica
from dlm.table.grants.lock import PIN, Lock, State
from dlm.table.grants.resource import Resource
from dlm.table.messages import split_key
from dlm.types.names import name_text
from dlm.types.recipe_names import ELECTION, JOB, stored_for
from dlm.types.status import Blocker, LongestWait, Party, RecipeWait, Wait, Waiting

MAX_BLOCKERS = 4  #: in one row
FOR_STATUS = 4096  #: requests among which the status looks for the oldest

Waiter = tuple[Lock, Resource]


def began(waiter: Waiter) -> int:
    """Return when a wait began, on this node's clock."""
    return waiter[0].since


class Waiters:
    """The waiting requests that one node knows. A look at them changes nothing."""

    def __init__(self, replica: Replica, private: PrivateNames) -> None:
        self._replica = replica
        self._private = private

    def walk(self, of_each: int | None = None) -> Iterator[Waiter]:
        """Yield all, or the first ones of each owner and private name. The table may change in between."""
        for requests in list(self._replica.table.waits.queued.values()):
            yield from zip(list(islice(requests, of_each)), list(islice(requests.values(), of_each)), strict=True)
        for resource in self._in_private_names():
            yield from ((lock, resource) for lock in [*resource.converting, *resource.waiting][:of_each])

    def _in_private_names(self) -> Iterator[Resource]:
        for key in list(self._private.queued):
            entry = self._replica.table.own(key)
            if entry is not None and entry.resource is not None:
                yield entry.resource

    def status(self, now: int) -> Waiting:
        """Return their number and the longest wait. Everybody may read that, so only ``default`` has details."""
        count = sum(map(len, self._replica.table.waits.queued.values()))
        count += sum(resource.queued for resource in islice(self._in_private_names(), FOR_STATUS))
        is_election = cache(self._is_election)
        blocked = (waiter for waiter in self.walk(FOR_STATUS // 16) if not is_election(waiter[1]))
        return {
            "waiters": count,
            "longest_wait": self._longest(self.walk(FOR_STATUS // 16), now),
            "longest_blocked": self._longest(blocked, now),
        }

    def _is_election(self, resource: Resource) -> bool:
        recipe = recipe_at(self._replica.table, resource)
        return recipe is not None and recipe[0] == ELECTION

    def _longest(self, waiters: Iterator[Waiter], now: int) -> LongestWait | None:
        oldest = min(islice(waiters, FOR_STATUS), key=began, default=None)
        row = next(self.rows([oldest] if oldest else [], now), None)
        if row is None:
            return None
        if row["space"] == "default":
            return cast(LongestWait, {**row, "name": name_text(row["name"])})
        return {"space": row["space"], "waited_us": row["waited_us"]}

    def rows(self, waiters: Iterable[Waiter], now: int) -> Iterator[Wait]:
        """Yield the rows of those that still wait. The table must not change in between."""
        holders: dict[tuple[Resource, int], list[Lock]] = {}
        describe = cache(self._recipe)
        for lock, resource in waiters:
            entry = self._replica.table.peek(resource.name)
            present = entry is not None and entry.resource is resource and resource.locks.get(lock.key) is lock
            if present and lock.state is not State.GRANTED:
                if (resource, lock.asked) not in holders:
                    holders[resource, lock.asked] = _conflicting(resource, lock.asked)
                row = self._row(lock, resource, holders[resource, lock.asked], now)
                if recipe := recipe_at(self._replica.table, resource):
                    row["recipe"] = describe(row["space"], *recipe)
                    if shards := awaited_shards(lock, resource):
                        row["shards"] = name_text(shards)
                elif PIN in resource.locks and stored_for(row["name"], resource.value) == JOB:
                    row["job"] = True
                yield row

    def _recipe(self, space: str, kind: str, name: bytes) -> RecipeWait:
        holders = [lock for lock, _ in holders_of(self._replica.table, space, kind, name)]
        listed: list[Blocker] = [{**_party(lock), "how": "holds"} for lock in holders[:MAX_BLOCKERS]]
        return {"kind": kind, "name": name_text(name), "holders": listed, "others": len(holders) - len(listed)}

    def _row(self, lock: Lock, resource: Resource, holders: list[Lock], now: int) -> Wait:
        space, name = split_key(resource.name)
        queue = [*resource.converting, *resource.waiting]
        first = holders[: MAX_BLOCKERS + 1]
        by: list[Blocker] = [{**_party(one), "how": "holds"} for one in first if one is not lock]
        del by[MAX_BLOCKERS:]
        others = len(holders) - (lock in holders) - len(by)
        if not by and queue[0] is not lock:
            by = [{**_party(queue[0]), "how": "ahead"}]
        return cast(Wait, {
            "space": space, "name": name, **_party(lock), "waited_us": max(0, now - lock.since),
            "ahead": queue.index(lock), "by": by, "others": others,
        })  # fmt: skip


def _conflicting(resource: Resource, asked: int) -> list[Lock]:
    """Return the holders that exclude this mode, in the order of their grants."""
    found = [one for one in resource.locks.values() if one.mode != NONE and not COMPATIBLE[one.mode][asked]]
    return sorted(found, key=lambda one: one.fence)


def _party(lock: Lock) -> Party:
    node, session, h = lock.key
    return {
        "node": node,
        "session": session,
        "h": h,
        "pid": lock.pid,
        "program": lock.program,
        "mode": None if lock.mode == NONE else NAMES[lock.mode],
        "asked": None if lock.state is State.GRANTED else NAMES[lock.asked],
        "fence": lock.fence,
        "orphan": lock.orphan,
    }
