"""Makes sure that a provisional table confirms nothing, and ends that state when its wait is over (M22).

No clock decides when the table becomes final, because an absent member might then grant while the others still
yield. A member whose wait is over only stops reporting the table as provisional, and forms a new ring. Grants begin
in that view, and each later primary view has a member that knows of it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from dlm.table import bodies
from dlm.table.copies.lease import Lease
from dlm.table.copies.provisional import PROVISIONAL_ASIDE, Provisional
from dlm.table.copies.schedule import NEVER
from dlm.table.copies.surviving_state import ViewDecision, decide_view
from dlm.table.messages import Kind
from vsync.service import Host
from vsync.types.views import View

_LOCKSPACE_CHANGES = frozenset({
    Kind.SPACE_CREATE, Kind.SPACE_SET, Kind.SPACE_SET_IN_VIEW, Kind.SPACE_RELEASE, Kind.SPACE_RELEASE_IN_VIEW,
})  # fmt: skip


class ProvisionalTable:
    """What one node knows and does while its last primary view is provisional."""

    def __init__(self, host: Host, lease: Lease) -> None:
        self._host = host
        self._lease = lease
        self.state: Provisional | None = None  #: ``None`` if the last primary view was an ordinary one
        self.reform_at = 0  #: when this node must form the ring that makes the table final; 0: it need not
        self._until = 0  #: the end of the empty table's wait
        self._held: list[tuple[Kind, tuple[Any, ...]]] = []

    def report(self, attempts: Sequence[View], now: int) -> dict[int, bytes]:
        """Return the aside of this node, as if it had also installed these pending views."""
        if not self._host.config.timing.keep:
            return {}  # an empty table then grants after one lease, which is too short to be of use
        state = self.state
        for view in attempts:
            if view.primary:
                state = _state_in(view, decide_view(view))
        is_over = self.state is not None and now >= self._until
        return {PROVISIONAL_ASIDE: b"" if state is None or is_over else state.encode()}

    def installed(self, view: View, decision: ViewDecision, wait_ends: int) -> None:
        """A regular view has come. The grace period of the empty table lasts at least until ``wait_ends``.

        A grant needs both a lease and the end of that period, so a lease that stops there rules it out.
        """
        if view.primary:
            wait_ends = NEVER if decision.facts.waits else wait_ends  # there is no table that could become final
            self.state, self._until = _state_in(view, decision), wait_ends
            self._lease.limit_to(None if self.state is None else wait_ends)
        self.reform_at = self._until if view.primary and self.state is not None and self._until != NEVER else 0

    def run(self, now: int) -> None:
        """Form a new ring if the wait is over. If one is being formed already, its view sets the time again."""
        if 0 < self.reform_at <= now:
            self.reform_at = 0
            self._host.reform("the wait of the empty lock table is over")

    def holds_back(self, kind: Kind, body: tuple[Any, ...]) -> bool:
        """Keep a message if it is a client's change of a lockspace, which an older table would undo."""
        if kind not in _LOCKSPACE_CHANGES or not bodies.read(bodies.SpaceChange, body).ticket:
            return False
        self._held.append((kind, body))
        return True

    def take_held(self) -> list[tuple[Kind, tuple[Any, ...]]]:
        """Return the messages that were held back, and forget them."""
        held, self._held = self._held, []
        return held


def _state_in(view: View, decision: ViewDecision) -> Provisional | None:
    return Provisional(view.id, decision.displaced) if decision.is_provisional else None
