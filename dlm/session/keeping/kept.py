"""One kept lock: how long it is valid, and its release (docs/design/kept-locks.md).

It is valid for its keep time beyond the last lease of its *place*, the session that has it. When that place is
over, the keeper resumes the lock in another one. If the time runs out first, the lock is lost for good.

The program's threads, the channel's reader and the keeper use this without a mutex (``vsync.ipc.reply`` says why).
So a move replaces the place in one step, and a late write to the former one does no harm.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from dlm.errors import NotConnected
from dlm.idle_page import SLOTS
from dlm.session.deadline import checked_timeout
from vsync.ipc.reply import Reply

if TYPE_CHECKING:
    from dlm.session.keeping.keeper import Keeper
    from dlm.session.session import Registration, Session

__all__ = ["PASSING", "Keep", "Kept", "Place", "checked_keep"]

Keep = bool | float | timedelta | None  #: see ``dlm.connect``

#: These end a lock in its session, but not a kept lock.
PASSING = frozenset({"daemon_gone", "leaving", "evicted", "diverged", "moved"})


def checked_keep(keep: Keep) -> bool | float | None:
    """Return the argument ``keep`` with a time in seconds. Raises ``TypeError`` or ``ValueError``."""
    if keep is None or isinstance(keep, bool):
        return keep
    try:
        seconds = checked_timeout(keep)
    except (TypeError, ValueError) as error:
        raise type(error)(f"keep is None, True, False or a number of seconds, not {keep!r}") from None
    return True if seconds is None else seconds or False


@dataclass(slots=True, eq=False)
class Place:
    """A session that has the lock, as a view for its lockspace."""

    session: Session
    generation: int  #: of the leases that count
    until: int  #: the lock is valid until then, in µs of boot time
    over: str | None = None  #: why this session has the lock no longer; then its leases do not count (M7)


class Kept:
    """It exists from the request to keep a lock on, as the table may have the lock kept without a reply."""

    def __init__(self, keeper: Keeper, note: Registration) -> None:
        session = note.session
        self.keeper = keeper
        self.note = note
        self.secret = os.urandom(16)
        self.keep_us = 0  #: from the reply to KEEP on (M1); until then the handle is an ordinary one
        self.place = Place(session, session.lease()[0], 0)
        #: Without that reply: until when a release is worth a move, as it spares others the wait for the expiry.
        self.parked_until = session.lease()[1] + session.root.keep_us
        self.moves = 0
        self.resumed: Mapping[str, Any] = {}  #: the reply to the last RESUME that has succeeded
        self.asking: Reply | None = None  #: KEEP or RESUME is under way
        self.lost: str | None = None  #: for good
        self.unlock: Mapping[str, Any] | None = None  #: the arguments of its release
        self.unlock_sent = self._release_over = False
        self.freed = Reply()  #: the table has the release, or that cannot be found out
        #: For each session that may have the lock: whether its end has freed it (M2).
        self.hang_ups: list[Callable[[], bool]] = [session.channel.hang_up_watch()]

    def doubt(self) -> str | None:
        """Return why the lock is not valid at this moment."""
        place = self.place
        session, serial = place.session, self.note.serial
        generation, deadline = session.lease()  # first, as in ``LockHandle._doubt``
        if session.foreign:
            return "forked"
        if session.marks[serial % SLOTS] == -serial:
            self.lose("broken")
        place.over = place.over or session.closed or ("evicted" if generation > place.generation else None)
        if not place.over and not self.lost and generation == place.generation and deadline and self.keep_us:
            place.until = max(place.until, deadline + self.keep_us)
        late = session.clock_us() >= place.until
        if True in [hung_up() for hung_up in self.hang_ups]:
            self.lose("daemon_gone")
        if place.over and (late or place.over not in PASSING) and place is self.place:
            self.lose(place.over)
        return self.lost or ("lease" if late and place is self.place else None)

    def lose(self, reason: str) -> None:
        """The lock is lost for good. The first reason stays."""
        self.lost = self.lost or reason

    def outlives(self, reason: str) -> bool:
        """Note a loss that its session reports. Return True if the lock stays valid."""
        if reason not in PASSING or not self.keep_us:
            self.lose(reason)
        if reason in PASSING:
            self.place.over = self.place.over or reason
        self.keeper.wake()
        return self.doubt() is None

    def release(self, args: Mapping[str, Any]) -> Reply:
        """Send the unlock, now or after the next move. Return the reply that says whether the table has it."""
        self.unlock = self.unlock or args
        self.keeper.releasing[self] = None
        if self._release_over:  # an earlier one; read after the entry, as ``settle`` may be running
            self.keeper.releasing.pop(self, None)
        if not self.unlock_sent:
            self.send_unlock()
        self.keeper.wake()
        return self.freed

    def send_unlock(self) -> None:
        """Send the unlock if a session has the lock. Two threads may both do that: the second one is refused."""
        place, reply = self.place, Reply()
        self.doubt()
        if self.unlock is None or place.over:
            return

        def answered() -> None:
            if reply.error is None:
                self.settle(True)
            else:
                place.over = place.over or "moved"
                self.keeper.wake()

        reply.then(answered)
        place.session.request("unlock", self.unlock, reply)
        self.unlock_sent = True

    def settle(self, known: bool) -> None:
        """The release has ended; ``known``: the table has it."""
        self._release_over = True
        if not self.freed.settled:
            self.freed.settle({}, None if known else NotConnected("no node has confirmed the release"))
        self.keeper.releasing.pop(self, None)
        self.place.session.changed.notify()
