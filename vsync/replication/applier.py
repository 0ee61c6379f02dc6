"""Applies the batches that count, and detects a write that raises at some members only.

Success needs no message. A member at which a write raises pauses, and *reports* which writes of the batch raised.
That opens a *dispute*, in which all members pause. The first *verdict* in the order ends it, and every member with
another outcome has diverged.

A member at which nothing raised sends its outcome as the verdict immediately, because it may have answered calls
already. The others send one when all have reported. They overrule a member that stays silent, unless it is a
*witness*: one that sent a batch between the write and the first report, and so may have answered a call.
"""

from __future__ import annotations

import hashlib
import logging
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from typing import Any, NamedTuple

import msgpack

from vsync.errors import Diverged
from vsync.replication.link import Link
from vsync.replication.messages import OUTCOME, Batch, Epoch, Key, Outcome, Raised
from vsync.replication.peers import Peer, describe, key_of
from vsync.replication.writers import Failed

__all__ = ["VERDICTS", "Applier"]

SILENT_S = 2.0  #: until a member that is no witness is overruled
VERDICTS_KEPT = 256
VERDICTS = (bytes, int, [(int, [int])])  #: the shape of ``Applier.verdicts``
_REMEDY = "Run the same code at all members, then open a new replica"


@dataclass(slots=True)
class _Dispute:
    reports: dict[Key, Outcome] = field(default_factory=dict)
    witnesses: set[bytes] = field(default_factory=set)
    verdict: Outcome | None = None
    sent_report: bool = False
    sent_verdict: bool = False
    asked_at: float | None = None  #: when this member saw its own report


class _Unconfirmed(NamedTuple):
    """The last applied batch, if a write of it has raised."""

    batch: Batch
    results: list[Any]
    raised: Raised


class Applier:
    """A batch is known by the length of the copy after it. ``confirm`` gets each batch, length and results."""

    def __init__(
        self, link: Link, apply: Callable[[bytes], Any], confirm: Callable[[Batch, int, list[Any]], None]
    ) -> None:
        self.disputes: dict[int, _Dispute] = {}
        self._link, self._apply, self._confirm = link, apply, confirm
        self._length = 0
        self._queue: deque[Batch | Callable[[], None]] = deque()
        self._unconfirmed: _Unconfirmed | None = None
        self._settled: dict[int, Raised] = {}  #: the verdicts that this copy agrees with
        self._known_after = 0  #: the outcomes of earlier batches are unknown
        self._digest = b""

    @property
    def confirmed_length(self) -> int:
        """How many batches were applied and answered."""
        return self._length - (self._unconfirmed is not None)

    def digest(self) -> bytes:
        """Return a digest of all verdicts that a write has raised. It is empty if there is none."""
        digest = self._digest
        for length, dispute in sorted(self.disputes.items()):
            if dispute.verdict is not None:
                digest = _next_digest(digest, length, dispute.verdict.raised)
        return digest

    def add(self, work: Batch | Callable[[], None]) -> None:
        """Apply a batch, or call a function, as soon as all earlier batches are confirmed."""
        self._queue.append(work)
        self.run()

    def run(self) -> None:
        """Work until a dispute is in the way. Raises ``Diverged``."""
        while (not self.disputes or self._settle()) and self._queue:
            work = self._queue.popleft()
            self._execute(work) if isinstance(work, Batch) else work()

    def _execute(self, batch: Batch) -> None:
        results: list[Any] = []
        raised, apply = [], self._apply
        for write in batch.writes:
            try:
                results.append(apply(write))
            except Exception as error:  # noqa: BLE001 - it is the writer's result, if all members agree
                raised.append(len(results))
                results.append(Failed(error))
        self._length += bool(results)
        if raised or (results and self._length in self.disputes):
            self._unconfirmed = _Unconfirmed(batch, results, tuple(raised))
            self.disputes.setdefault(self._length, _Dispute())
        else:
            self._confirm(batch, self._length, results)

    # -- disputes

    def on_epoch(self) -> None:
        """Open disputes start again. Members that join this epoch may have missed a verdict of success."""
        self.disputes = {length: each if each.verdict else _Dispute() for length, each in self.disputes.items()}
        self._settled = {length: raised for length, raised in self._settled.items() if raised}

    def on_outcome(self, outcome: Outcome) -> None:
        """Note a report or a verdict of this epoch."""
        if outcome.length in self._settled:
            self._log_differences([outcome], self._settled[outcome.length])
        elif outcome.length <= self._known_after:
            if outcome.raised and not outcome.final:
                self._link.send(OUTCOME, outcome.epoch, outcome.length, None, False, "")
        else:
            dispute = self.disputes.setdefault(outcome.length, _Dispute())
            if not dispute.reports:
                batches = (*self._queue, self._unconfirmed and self._unconfirmed.batch)
                dispute.witnesses = {batch.writer for batch in batches if isinstance(batch, Batch)}
            dispute.reports.setdefault(key_of(outcome.sender), outcome)
            if peer := self._link.peers.get(key_of(outcome.sender)):
                peer.silent = False
            if outcome.final and dispute.verdict is None:
                dispute.verdict = outcome

    def act(self, epoch: Epoch, now: float) -> None:
        """Send the reports and verdicts that are due."""
        for length, dispute in self.disputes.items():
            if length > self._length or dispute.sent_verdict or dispute.verdict:
                continue
            raised, error = self._own_outcome(length)
            if raised and not dispute.sent_report:
                dispute.sent_report = True
                self._link.send(OUTCOME, epoch, length, raised, False, error)
            elif not raised or self._may_decide(dispute, raised, now):
                dispute.sent_verdict = True
                self._link.send(OUTCOME, epoch, length, raised, True, error, safe=True)

    def awaited(self) -> list[Peer]:
        """Return the members whose report is missing. Any thread may call it."""
        disputes = self.disputes.copy()
        return self._unheard(disputes[min(disputes)]) if disputes else []

    def _unheard(self, dispute: _Dispute) -> list[Peer]:
        link = self._link
        unheard = [peer for peer in link.peers.others() if key_of(peer.process) not in dispute.reports]
        return [
            peer for peer in unheard if not (peer.legacy or peer.lacks_state or peer.is_catching_up(link.round))
        ]

    def _may_decide(self, dispute: _Dispute, raised: Raised, now: float) -> bool:
        """True if nobody is left to wait for. A member at which fewer writes raised decides first."""
        peers = self._link.peers
        if peers.me not in dispute.reports:
            return False
        if dispute.asked_at is None:
            dispute.asked_at = now
        unheard = self._unheard(dispute)
        if any(peer.status and peer.status.name in dispute.witnesses for peer in unheard):
            return False
        another_did_better = any(0 < len(each.raised or ()) < len(raised) for each in dispute.reports.values())
        worth_waiting = another_did_better or not all(peer.silent for peer in unheard)
        if worth_waiting and not self._link.reached(dispute.asked_at + SILENT_S, now):
            return False
        for peer in unheard:
            peer.silent = True
        return True

    def _own_outcome(self, length: int) -> tuple[Raised, str]:
        own = self._unconfirmed
        if own is None or length != self._length or not own.raised:
            return (), ""
        return own.raised, type(own.results[own.raised[0]].error).__name__

    def _settle(self) -> bool:
        """Compare the applied batches with their verdicts. Return whether none of them is still disputed."""
        for length in sorted(length for length in self.disputes if length <= self._length):
            dispute, (raised, _) = self.disputes[length], self._own_outcome(length)
            if dispute.verdict is None:
                return False
            if dispute.verdict.raised != raised:
                raise self._diverged(length, dispute.verdict)
            del self.disputes[length]
            self._log_differences(dispute.reports.values(), raised)
            self._settled[length], self._digest = raised, _next_digest(self._digest, length, raised)
            if len(self._settled) > VERDICTS_KEPT:
                self._known_after = min(self._settled)
                del self._settled[self._known_after]
            if length == self._length and (own := self._unconfirmed) is not None:
                self._unconfirmed = None
                self._confirm(own.batch, length, own.results)
        return True

    def _diverged(self, length: int, verdict: Outcome) -> Diverged:
        link, (raised, error) = self._link, self._own_outcome(length)
        reports = self.disputes[length].reports
        same = [each.sender for key, each in reports.items() if each.raised == raised and key != link.peers.me]
        diverged = Diverged(
            f"this copy of {link.group.name!r} has diverged: apply {_verb(error)} at "
            f"{describe([link.group.me, *same])}, but {_verb(verdict.error)} at {describe([verdict.sender])}. "
            + _REMEDY
        )
        if raised and self._unconfirmed is not None:
            diverged.__cause__ = self._unconfirmed.results[raised[0]].error
        return diverged

    def _log_differences(self, outcomes: Iterable[Outcome], raised: Raised) -> None:
        for outcome in outcomes:
            if outcome.raised not in (raised, None):
                text = (
                    f"the copy of {self._link.group.name!r} at {describe([outcome.sender])} has diverged: "
                    f"apply {_verb(outcome.error)} there, with another outcome than here"
                )
                self._link.notices.append((logging.ERROR, text))

    # -- transfers

    def verdicts(self) -> tuple[bytes, int, list[tuple[int, Raised]]]:
        """Return the arguments of ``load`` after the length."""
        return self._digest, self._known_after, list(self._settled.items())

    def compare(self, settled: Iterable[tuple[int, Raised]]) -> None:
        """Raise ``Diverged`` if this copy has confirmed a batch with another outcome than these verdicts."""
        link, known = self._link, range(self._known_after + 1, self.confirmed_length + 1)
        if any(self._settled.get(length, ()) != raised for length, raised in settled if length in known):
            raise Diverged(
                f"this copy of {link.group.name!r} has diverged: just before {describe([link.group.me])} was cut "
                f"off, it applied a write that raised at {describe(peer.process for peer in link.peers.others())}. "
                + _REMEDY
            )

    def load(self, length: int, digest: bytes, known_after: int, settled: Iterable[tuple[int, Raised]]) -> None:
        """The state was replaced by that of another member."""
        self._length, self._digest, self._known_after, self._settled = length, digest, known_after, dict(settled)
        self._unconfirmed, self.disputes = None, {}
        self._queue.clear()


def _next_digest(digest: bytes, length: int, raised: Raised | None) -> bytes:
    return hashlib.blake2b(msgpack.packb((digest, length, raised)), digest_size=16).digest() if raised else digest


def _verb(error: str) -> str:
    return f"raised {error}" if error else "succeeded"
