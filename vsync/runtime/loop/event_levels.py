"""The level of each event of the core, by what it asks of an operator (``docs/monitoring.md``)."""

from __future__ import annotations

from collections.abc import Iterable

from vsync.ring.outputs import LogEvent
from vsync.ring.states import State
from vsync.service import Service

DEBUG, INFO, WARNING, ERROR = "debug", "info", "warning", "error"

_PHASES = (
    *(f"{state.value}_entered" for state in State),
    "attempt_resolved", "cell", "consensus", "excluded", "nodes_known", "transitional_view", "view_change",
)  # fmt: skip
_LEVELS = {
    **dict.fromkeys(_PHASES, DEBUG),
    **dict.fromkeys(("bad_frame", "group.garbage", "nodes.garbage", "path_broken", "process_pause"), WARNING),
    "probation_started": WARNING,
    **dict.fromkeys(("cannot_agree", "incarnation_too_low"), ERROR),
}


class EventLevels:
    """The levels of the ring's events, and of those that the services name. All others are ``INFO``."""

    def __init__(self, services: Iterable[Service]) -> None:
        self._levels: dict[str, str] = {}
        for service in services:
            self._levels |= dict.fromkeys(service.debug_events, DEBUG)
            self._levels |= dict.fromkeys(service.warnings, WARNING)
            self._levels |= dict.fromkeys(service.error_events, ERROR)
        self._levels |= _LEVELS

    def of(self, event: LogEvent) -> str:
        """Return the name of the level."""
        if event.name != "view_installed":
            return self._levels.get(event.name, INFO)
        if event.fields.get("quorum") == "lost":
            return ERROR
        return WARNING if event.fields.get("lost") or event.fields.get("quorum") == "missing" else INFO
