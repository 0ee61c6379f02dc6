"""The claims in a replicated dictionary, which shut out the earlier holders of a lock. Pure.

A *block* is one ``with dictionary.guarded(held)``, and has a unique id. Entering it stores a *claim* for each of
its locks, with the lock's fencing token. A guarded write names its block, and counts only while that is stored.

Invariants: a block has all its claims or none, and all claims on one lock have the same token.

Dropping a block is always safe, because that only makes its writes fail. It also forgets the token, so an earlier
holder could store a claim again. But that holder checks its lock *after* its claim is confirmed, and never enters.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Iterable, Sequence
from typing import Any, NamedTuple

#: Beyond so many claims, the least recently used block is dropped. All members must have the same value.
CLAIMS_KEPT = 10_000

Lock = tuple[str, bytes]  #: its lockspace and its name


class Claim(NamedTuple):
    """One lock of a block that is being entered."""

    space: str
    name: bytes
    token: int
    #: A larger token that has refused this claim before, although the lock was still valid afterwards. The tokens
    #: must have fallen, for example with a move to another cluster, so the claim replaces exactly that one.
    replaces: int | None = None


class Claims:
    """``rows`` are those of ``save``."""

    def __init__(self, rows: Iterable[Any] = ()) -> None:
        self._blocks: OrderedDict[bytes, tuple[Lock, ...]] = OrderedDict()  # the least recently used first
        self._tokens: dict[Lock, int] = {}
        self._claimants: dict[Lock, set[bytes]] = {}
        self._count = 0
        for block, claims in rows:
            self._store(block, [Claim(*each) for each in claims])

    def __len__(self) -> int:
        return self._count

    def claim(self, block: bytes, claims: Sequence[Claim]) -> dict[Lock, int]:
        """Store a block, or else return the larger tokens that refuse it. It may be repeated."""
        stored = {each: token for each in claims if (token := self._tokens.get(each[:2], each.token)) != each.token}
        if larger := {each[:2]: token for each, token in stored.items() if each.token < token != each.replaces}:
            return larger
        for earlier in {block}.union(*(self._claimants[each[:2]] for each in stored)):
            self.release(earlier)
        self._store(block, claims)
        while self._count > CLAIMS_KEPT:
            self.release(next(iter(self._blocks)))
        return {}

    def _store(self, block: bytes, claims: Sequence[Claim]) -> None:
        tokens = {each[:2]: each.token for each in claims}
        self._blocks[block] = tuple(tokens)
        self._tokens |= tokens
        self._count += len(tokens)
        for lock in tokens:
            self._claimants.setdefault(lock, set()).add(block)

    def use(self, block: bytes) -> bool:
        """Return whether a write of this block counts."""
        if is_stored := block in self._blocks:
            self._blocks.move_to_end(block)
        return is_stored

    def release(self, block: bytes) -> None:
        """Drop a block, if it is stored."""
        for lock in self._blocks.pop(block, ()):
            self._count -= 1
            self._claimants[lock].remove(block)
            if not self._claimants[lock]:
                del self._claimants[lock], self._tokens[lock]

    def save(self) -> list[Any]:
        """Return the blocks in their order, for a checkpoint."""
        return [(block, [(*lock, self._tokens[lock]) for lock in locks]) for block, locks in self._blocks.items()]
