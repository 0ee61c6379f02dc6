"""The checker's own record of what a program has seen of a handle. The tasks report each look that they make."""

from __future__ import annotations

from dataclasses import dataclass

from dlm.client.session.core import states

DRIFT = 0.97  #: Of a time that another clock measures.


@dataclass(slots=True)
class Looks:
    """The looks at one lock. Times are those of the scheduler."""

    is_in_block: bool = False
    waiters: int = 0  #: Tasks that are in ``wait_valid``.
    was_invalid: bool = False  #: At the last look of any task.
    is_interrupted: bool = False  #: The work under this lock must not count as done.
    valid_since: int | None = None  #: Without a gap, and not from before the last invalid look.
    _has_returned: bool = False  #: It has been valid since the last invalid look.
    _away_at: int = 0  #: The library cannot have begun to count its time before this.

    def saw(self, task: object, now: int, is_valid: bool, has_waited: bool = False) -> None:
        """A task has looked. ``has_waited``: with ``wait_valid``."""
        self.was_invalid = not is_valid
        self.is_interrupted = not is_valid or (self.is_interrupted and not has_waited)
        if not is_valid:
            self.valid_since, self._has_returned, self._away_at = None, False, now

    def converted(self, now: int, is_stronger: bool) -> None:
        """A conversion has succeeded. One to a stronger mode is a look, and any other only restarts the time."""
        if is_stronger:
            self.was_invalid = False
        self.valid_since, self._away_at = None, now

    def is_valid_at(self, now: int) -> None:
        """The checker finds the lock valid."""
        self.valid_since, self._has_returned = self.valid_since or now, True

    def is_suspended_at(self, now: int, is_between_sessions: bool) -> None:
        """The checker finds the lock suspended. The library may miss a new suspension within a session."""
        self.valid_since = None
        if is_between_sessions or not self._has_returned:
            self._away_at = now

    @property
    def is_unattended(self) -> bool:
        """True for a stored handle that was last seen invalid, and for which no task waits."""
        return self.was_invalid and not (self.is_in_block or self.waiters)

    def may_be_forgotten(self, now: int) -> bool:
        """True if the program has had its time to see that the lock has returned."""
        return self.is_unattended and now - self._away_at >= DRIFT * states.FORGOTTEN_AFTER_US
