"""How many states each user owns, and their size. A question costs only what has changed since the last one."""

from __future__ import annotations

from collections.abc import Mapping

from vsync.services.states.state import State


class Usage:
    """``states`` are those of a catalog, which calls ``changed``."""

    def __init__(self, states: Mapping[str, State]) -> None:
        self._states = states
        self._totals: dict[int, tuple[int, int]] = {}  # by user: states and bytes
        self._counted: dict[str, tuple[int, int]] = {}  # by name: user and bytes
        self._uncounted: set[str] = set()

    def changed(self, name: str) -> None:
        """A state has been added or removed, or may get another owner or size before the next question."""
        if counted := self._counted.pop(name, None):
            self._add(counted[0], -1, -counted[1])
        (self._uncounted.add if name in self._states else self._uncounted.discard)(name)

    def of(self, uid: int) -> tuple[int, int]:
        """Return the number of this user's states, and their bytes."""
        while self._uncounted:
            state = self._states[name := self._uncounted.pop()]
            owner, size = self._counted[name] = state.access.uid, state.size
            self._add(owner, 1, size)
        return self._totals.get(uid, (0, 0))

    def _add(self, uid: int, states: int, size: int) -> None:
        count, total = self._totals.pop(uid, (0, 0))
        if count + states:
            self._totals[uid] = count + states, total + size
