"""Record why a view changes and how long it takes: what an operator asks first."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field
from typing import Any

from vsync.ring.states import Reason, State

_FOLLOWS = {Reason.NO_CONSENSUS, Reason.SILENT}  #: consequences of a change, not its cause


@dataclass(slots=True, eq=False)
class ViewChangeLog:
    """One change from a ring to the next: its reasons, the nodes that were failed, the time of each phase."""

    attempts: int = 0  #: how often Gather was entered
    _reasons: list[str] = field(default_factory=list)
    _failed: dict[int, str] = field(default_factory=dict)
    _spent: Counter[State] = field(default_factory=Counter)  #: µs
    _state: State | None = None
    _began: int = 0
    _since: int = 0
    _silence: int | None = None

    def enter(
        self, state: State, reason: Reason | None, details: dict[str, Any], last_token: int, now: int
    ) -> None:
        """The engine enters a state."""
        if self._state is None:
            self._began = now
            self._silence = now - last_token if last_token else None
        else:
            self._spent[self._state] += now - self._since
        self._state, self._since = state, now
        self.attempts += state is State.GATHER
        if reason is not None:
            self._explain(reason, details)

    def reason(self) -> str:
        """Return the reasons for people, in one line."""
        return "; ".join(self._reasons) or "formed"

    def first(self) -> str:
        """Return what began the change. JOINs tell it to other nodes."""
        return self._reasons[0] if self._reasons else ""

    def report(self, view: str) -> dict[str, Any]:
        """Return the change with times in µs. ``silence_us`` is the time from the last token to its beginning."""
        return {
            "view": view,
            "reason": self.reason(),
            "failed": {str(node): why for node, why in sorted(self._failed.items())},
            "silence_us": self._silence,
            "gather_us": self._spent[State.GATHER],
            "commit_us": self._spent[State.COMMIT],
            "recovery_us": self._spent[State.RECOVERY],
            "total_us": self._since - self._began,
            "attempts": self.attempts,
        }

    def _explain(self, reason: Reason, details: dict[str, Any]) -> None:
        for node in details.get("failed", ()):
            self._failed.setdefault(node, reason.value)
        if reason in _FOLLOWS:
            return
        text = f"{reason.value} (node {details['node']})" if "node" in details else reason.value
        if details.get("evidence"):
            text += f": {details['evidence']}"
        if reason is Reason.JOIN and self._reasons:
            return  # nodes answer each other's JOINs: that is no cause
        if text not in self._reasons:
            self._reasons.append(text)
