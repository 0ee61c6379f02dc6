"""Private names without locks: when their master gives them back."""

from __future__ import annotations

from collections import OrderedDict

from dlm.replication.replica import Replica
from dlm.table.directory import Placement
from dlm.table.messages import Kind
from dlm.table.resource import Resource

__all__ = ["GIVE_BACK_AFTER_US", "UnusedNames"]

GIVE_BACK_AFTER_US = 10_000_000  #: a private name without locks for so long is given back
GIVE_BACK_BATCH = 500  #: names in one GIVE_BACK message
UNUSED_KEPT = 100_000  #: private names without locks; of more, the oldest are given back early
LARGE = 128  #: names in a GIVE_BACK message that the next one waits for


class UnusedNames:
    """The private names of one node that have no locks."""

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self.since: OrderedDict[bytes, int] = OrderedDict()  #: names without locks, since when, oldest first
        self._given_back = replica.outbox.mark()  #: behind the last large GIVE_BACK; the next one waits for it
        self.give_back_after = GIVE_BACK_AFTER_US  #: µs; the simulator draws others

    def add(self, key: bytes) -> None:
        """A private name has lost its last lock."""
        self.since.pop(key, None)
        self.since[key] = self._replica.now  # at the end: oldest first

    def run(self, now: int) -> None:
        """Names without locks for ``give_back_after`` are given back, many in one message."""
        if not self.since or not self._replica.outbox.passed(self._given_back):
            return
        batch: list[tuple[bytes, int]] = []
        early = len(self.since) > UNUSED_KEPT
        for _ in range(min(len(self.since), GIVE_BACK_BATCH)):
            key = next(iter(self.since))
            resource = self._resource(key)
            if resource is None or resource.locks:
                del self.since[key]
            elif self.since[key] + self.give_back_after > now and not early:
                break  # oldest first
            elif key in self._replica.outbox.under_way:
                del self.since[key]
                self.since[key] = now  # it is in use: look again later
            else:
                del self.since[key]
                batch.append((key, self._replica.table.names[key].epoch))
        if batch:
            self._replica.send(Kind.GIVE_BACK, (tuple(batch),), [key for key, _ in batch])
        if len(batch) >= LARGE:
            self._given_back = self._replica.outbox.mark()

    def next_deadline(self) -> int | None:
        """When ``run`` has something to do."""
        first = next(iter(self.since.items()), None)
        if first is None:
            return None
        key, since = first
        now, due = self._replica.now, since + self.give_back_after
        if due > now and key in self._replica.table.names and len(self.since) <= UNUSED_KEPT:
            return due
        return min(due, now) if self._replica.outbox.passed(self._given_back) else None

    def _resource(self, key: bytes) -> Resource | None:
        """The contents of a private name, unless they are packed: then it has locks, and no request waits."""
        entry = self._replica.table.names.get(key)
        return entry.resource if entry is not None and entry.placement is Placement.PRIVATE else None

    def clear(self) -> None:
        """This node's membership has ended."""
        self.since.clear()
