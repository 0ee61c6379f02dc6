"""Checkpoints after large removals, so that the disks and the exports do not keep what has been removed.

Only a member knows the size of its state. So the node's reply to a removal says below which size a checkpoint is
worth storing, and the member then measures its copy. Times are seconds.

The nodes keep the previous checkpoint with its log, so the space returns only with a second one. A dictionary
stores that immediately. A ``Replica`` does so only if the disks are short of room: a ``save`` that omits data looks
like a removal too, and the previous checkpoint would then be the only complete copy.
"""

from __future__ import annotations

from contextlib import suppress

from vsync.errors import RequestFailed
from vsync.replicas.applier import Applier
from vsync.replicas.link import CONTENDED, Answer, Link
from vsync.replicas.upload import Contents, pieces_of

# Measuring holds up the member, so the pause after it grows with the state.
LEAST_PAUSE_S = 1.0
KEYS_PER_S = 100_000  #: of a dictionary
BYTES_PER_S = 1 << 20  #: of a ``Replica``, which is measured by calling ``save``


class Compaction:
    """A member that is closing does not pause, so that a program which exits soon still frees the space."""

    def __init__(self, link: Link, applier: Applier) -> None:
        self.saves = 0  #: how many checkpoints are due
        self._link, self._applier = link, applier
        self._below = self._measured_below = self._index = 0
        self._is_short = self._is_closing = False
        self._not_before = 0.0

    @property
    def is_pending(self) -> bool:
        """True from a removal until the checkpoints are stored, or have turned out to be needless."""
        return bool(self._below or self.saves)

    def on_stored(self, answer: Answer) -> None:
        """Take the reply to a write."""
        if "save_below" in answer:
            self._below = max(self._below, answer["save_below"])  # a checkpoint in between has freed nothing yet
            self._index, self._is_short = answer["index"], answer["is_short"]

    def act(self, is_closing: bool, not_before: float) -> None:
        """Measure the state if that is due. No upload is in progress."""
        applier, self._is_closing = self._applier, is_closing
        if not self._below or self.saves or applier.is_paused or applier.index < self._index:
            return
        if is_closing or self._link.reached(max(not_before, self._not_before)):
            self._measured_below, self._below = self._below, 0
            if self._is_smaller_than(self._measured_below):
                self.saves = 2 if applier.is_dictionary or self._is_short else 1

    def saved(self, error: RequestFailed | None) -> None:
        """An upload is over. That of another member may have begun before the removal, so it does not count."""
        if self.saves and error is not None and error.code in CONTENDED and not self._is_closing:
            self._below = max(self._below, self._measured_below)
        self.saves = max(self.saves - 1, 0) if error is None else 0

    def cancel(self) -> None:
        """The removals belong to a generation that may have ended."""
        self._below = self.saves = 0

    def _is_smaller_than(self, limit: int) -> bool:
        machine, size = self._link.machine, limit
        if (entries := machine.entries) is not None:
            size, pause = entries.estimated_size(), len(entries) / KEYS_PER_S
        else:
            with suppress(Exception):  # the next regular checkpoint reports it
                size = sum(len(piece) for piece, _ in pieces_of(Contents(machine.save())))
            pause = size / BYTES_PER_S
        self._not_before = self._link.now + max(pause, LEAST_PAUSE_S)
        return size < limit
