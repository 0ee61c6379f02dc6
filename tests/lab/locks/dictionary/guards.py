"""Judges the guarded blocks. It knows who has entered and what the log has, and never looks at the stored claims.

The fencing tokens say which holder is the later one. The other simulators check that they rise.

DICT-GUARD    No guarded write of an earlier holder is applied once a later one has entered, so no update is lost.
DICT-REFUSED  A block is refused only after a claim with a larger token, an eviction or a recovery.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

from vsync.replicas.values import Key
from vsync.testing.evs_views import Violation

MOST_REFUSALS = 10  #: of one block's claims. A valid holder is refused once for each token that has fallen


@dataclass(eq=False)
class Block:
    """One use of ``guarded``."""

    tokens: Mapping[bytes, int]  #: by name of the lock
    generation: str = ""  #: of its member, once it has entered
    excuse: str = ""  #: why its claims may be gone
    overtaken_by: set[Block] = field(default_factory=set)  #: the blocks that were used since its last use
    refusals: int = 0

    def __str__(self) -> str:
        return f"the block of {dict(self.tokens)}"


class Guards:
    """All methods raise ``Violation``."""

    def __init__(self, claims_kept: int) -> None:
        self.met: Counter[str] = Counter()
        self._claims_kept = claims_kept
        self._entered: dict[bytes, int] = {}  # the largest token of each lock
        self._stored: list[Block] = []  # those that have no excuse yet
        self._writers: dict[Key, Block | None] = {}  # the last one of each key

    def entered(self, block: Block, generation: str) -> None:
        """``guarded`` has let the program in."""
        block.generation = generation
        self.met["entered after a refused claim"] += block.refusals > 0
        for lock, token in block.tokens.items():
            self._entered[lock] = max(token, self._entered.get(lock, 0))

    def claimed(self, block: Block, is_stored: bool) -> None:
        """The log has a claim."""
        if not is_stored:
            block.refusals += 1
            if block.refusals > MOST_REFUSALS:
                raise Violation("DICT-REFUSED", f"{block} keeps claiming in vain")
            return
        for other in self._stored:
            if any(token > other.tokens.get(lock, token) for lock, token in block.tokens.items()):
                other.excuse = "a larger token"
        block.excuse = ""
        self._stored = [each for each in self._stored if not each.excuse and each is not block] + [block]
        self._used(block)

    def _used(self, block: Block) -> None:
        """Eviction reaches a block only if it does not fit beside those that were used later."""
        for other in self._stored:
            other.overtaken_by.add(block)
        block.overtaken_by = {block}
        for other in self._stored:
            if sum(len(each.tokens) for each in other.overtaken_by) > self._claims_kept:
                other.excuse = other.excuse or "an eviction"

    def wrote(self, block: Block, generation: str, is_refused: bool) -> None:
        """The log has a guarded write."""
        if is_refused:
            self.refused(block, generation)
            return
        self._used(block)
        for lock, token in block.tokens.items():
            if (later := self._entered[lock]) > token:
                raise Violation("DICT-GUARD", f"{block} writes after the holder with the token {later} has entered")

    def refused(self, block: Block, generation: str) -> None:
        """A write is refused in this generation."""
        if not (excuse := "a recovery" if generation != block.generation else block.excuse):
            raise Violation("DICT-REFUSED", f"{block} is refused without a reason")
        self.met[f"refused after {excuse}"] += 1

    def updated(self, block: Block | None, keys: Iterable[Key], outdated: Iterable[Key]) -> None:
        """A write changes these keys. Those that are ``outdated`` have changed since its block has read them."""
        for key in outdated:
            other = self._writers.get(key)
            if block and other and any(other.tokens.get(lock, own) != own for lock, own in block.tokens.items()):
                raise Violation("DICT-GUARD", f"{block} overwrites an update of {key!r} by {other}")
        self._writers |= dict.fromkeys(keys, block)
