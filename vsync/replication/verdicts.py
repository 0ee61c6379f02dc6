"""What the members have agreed about the outcome of each batch: which of its writes have raised.

A batch is known by the length of the copy after it. A verdict on one batch also says that every earlier batch
without a verdict has succeeded. All members see the verdicts in one order, so they count the same ones.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable
from typing import Any

import msgpack

from vsync.replication.messages import Outcome, Raised

VERDICTS_KEPT = 256
VERDICTS = (int, int, bytes, [(int, [int])])  #: the shape of ``Verdicts.saved``


class Verdicts:
    """Only the verdicts that a write has raised are stored."""

    def __init__(
        self, decided: int = 0, known_after: int = 0, digest: bytes = b"", raised: Iterable[tuple[int, Raised]] = ()
    ) -> None:
        self.decided = decided  #: the outcome of every batch up to this one is final
        self.known_after = known_after  #: the outcomes up to this batch are no longer known
        self.digest = digest  #: of all verdicts that a write has raised; empty if there is none
        self.raised = dict(raised)

    def saved(self) -> tuple[Any, ...]:
        """Return the arguments that restore this object at another member."""
        return self.decided, self.known_after, self.digest, list(self.raised.items())

    def count(self, verdict: Outcome) -> bool:
        """Record a verdict, and return whether it counts."""
        sender_was_overruled = verdict.after < self._last_raised()
        if verdict.length <= self.decided or sender_was_overruled:
            return False
        if verdict.after > self.decided:
            self.known_after = verdict.after
        self.decided = verdict.length
        if verdict.raised:
            self.raised[verdict.length] = verdict.raised
            packed = msgpack.packb((self.digest, verdict.length, verdict.raised))
            self.digest = hashlib.blake2b(packed, digest_size=16).digest()
        return True

    def begin_epoch(self, decided: int = 0, known_after: int = 0) -> None:
        """Adopt what the claimant knows, because members may have seen different verdicts of success."""
        self.known_after = max(self.known_after, known_after)
        self.decided = max(decided, self.known_after, self._last_raised())

    def contradicts(self, length: int, raised: Raised) -> bool:
        """True if the members have agreed on another outcome of this batch."""
        return self.known_after < length <= self.decided and self.raised.get(length, ()) != raised

    def trim(self, applied: int) -> None:
        """Forget the oldest verdicts, unless their batches have not been applied yet."""
        while len(self.raised) > VERDICTS_KEPT and (oldest := next(iter(self.raised))) < applied:
            self.known_after = max(self.known_after, oldest)
            del self.raised[oldest]

    def _last_raised(self) -> int:
        return next(reversed(self.raised), 0)
