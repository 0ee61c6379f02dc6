"""The rules for the calls of ``serve``. GRANT-Q2, UNBROKEN and FENCE-K14 judge the locks of the shards.

WORK-SERVE    A shard is not served while an earlier ``serve`` of it runs whose lock has not been lost.
WORK-SURPLUS  In a calm cluster, a change of the workers moves only the surplus.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import NamedTuple

from dlm.client.aio.workers import AsyncShard
from tests.lab.locks.programs.beliefs import would_be_valid
from vsync.testing.evs_views import Violation


@dataclass(eq=False)
class Serve:
    """One call."""

    worker: str
    shard: AsyncShard
    id: str  #: of the worker's registration
    is_ending: bool = False
    has_lost: bool = False  #: the lock was not valid when it was asked to end


class Owner(NamedTuple):
    """A shard has moved if this has changed."""

    worker: str
    fence: int


class Ownership:
    """The calls that are running."""

    def __init__(self) -> None:
        self.serves: list[Serve] = []

    def begin(self, new: Serve) -> None:
        """Raises ``Violation``."""
        for old in self.serves:
            if old is not new and old.shard.number == new.shard.number and not _was_lost(old):
                text = f"{new.worker} serves shard {new.shard.number}, while {old.worker} has not finished"
                raise Violation("WORK-SERVE", text)

    def owners(self) -> dict[int, Owner]:
        """Return who serves each shard with a valid lock, and has not been asked to end."""
        valid = [each for each in self.serves if not each.is_ending and would_be_valid(each.shard.held)]
        return {each.shard.number: Owner(each.worker, each.shard.fence) for each in valid}

    def is_balanced(self, workers: Collection[str], count: int) -> bool:
        """True if exactly these workers serve all shards, and their shares differ by at most one."""
        shares = Counter(each.worker for each in self.owners().values())
        if not workers or shares.keys() - workers:
            return not shares
        sizes = [shares[each] for each in workers]
        return sum(sizes) == count and max(sizes) - min(sizes) <= 1


def _was_lost(serve: Serve) -> bool:
    held = serve.shard.held
    return serve.has_lost or bool(held._record.noticed_loss) or not (held.released or would_be_valid(held))


def require_only_surplus_moved(before: Mapping[int, Owner], after: Mapping[int, Owner]) -> None:
    """A newcomer has the smallest share. The others only gain if a worker has left, and otherwise only lose."""
    had, has = (Counter(each.worker for each in owners.values()) for owners in (before, after))
    kept = Counter(owner.worker for number, owner in before.items() if after.get(number) == owner)
    has_left = bool(had.keys() - has.keys())
    for worker in has:
        is_newcomer = worker not in had and has[worker] == min(has.values())
        if not is_newcomer and kept[worker] != (had[worker] if has_left and worker in had else has[worker]):
            raise Violation("WORK-SURPLUS", f"the owners have changed from {before} to {after}")
