"""What all requests of an owner wait for, kept between events. ``dlm.table.deadlocks.breaking`` fills it in.

Thousands of requests of one owner mostly wait for the same few owners. Summaries are local, and no result depends
on which owners have one.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import TypeVar

from dlm.table.grants.lock import Key, Lock
from dlm.table.grants.resource import Resource

Targets = tuple[Key | Lock, ...]  #: the owners and requests at which a search continues in place of a request

_T = TypeVar("_T")


class Summary:
    """The targets of one owner's requests. Each request is either ``known`` or ``unknown``."""

    __slots__ = ("known", "owners", "requests", "unknown")

    def __init__(self, requests: Iterable[Lock]) -> None:
        self.unknown = dict.fromkeys(requests)
        self.known: dict[Lock, Targets] = {}
        self.owners: dict[Key, int] = {}  #: how many known requests have each as a target
        self.requests: dict[Lock, int] = {}  #: the same for targets that are requests

    def count(self, targets: Targets, change: int) -> None:
        """Add the targets of one request, or with -1 take them away."""
        for target in targets:
            if isinstance(target, Lock):
                _count(self.requests, target, change)
            else:
                _count(self.owners, target, change)

    def forget(self, lock: Lock) -> None:
        """Make a request unknown."""
        self.count(self.known.pop(lock, ()), -1)
        self.unknown[lock] = None


def _count(counts: dict[_T, int], key: _T, change: int) -> None:
    counts[key] = counts.get(key, 0) + change
    if not counts[key]:
        del counts[key]


class Summaries(dict[Key, Summary]):
    """The summaries by owner. One lasts until its owner waits for nothing."""

    def __init__(self) -> None:
        self.watched: dict[Resource, list[Lock]] = {}  #: the requests whose targets hold until their name changes

    def learn(self, lock: Lock, resource: Resource, targets: Targets) -> None:
        """Note the targets of a request that was taken from ``unknown``."""
        summary = self[lock.waiter]
        summary.known[lock] = targets
        summary.count(targets, 1)
        if targets != (lock,):
            self.watched.setdefault(resource, []).append(lock)

    def changed(self, resource: Resource) -> None:
        """The requests in this name may wait for something else now."""
        for lock in self.watched.pop(resource, ()):
            self[lock.waiter].forget(lock)

    def unqueue(self, lock: Lock, resource: Resource) -> None:
        """A lock no longer waits."""
        self.changed(resource)
        summary = self.get(lock.waiter)
        if summary is not None:
            summary.forget(lock)
            del summary.unknown[lock]
            if not summary.known and not summary.unknown:
                del self[lock.waiter]
