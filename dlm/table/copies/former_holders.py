"""What grants wait for after the forced release of a lockspace. Times are in µs.

The table drops the locks at once, but their holders rely on them until they hear of it. Each node stops extending
the leases of its holders when it has the release (``dlm.node.locks.taken_locks``). So grants in a new lockspace of
that name wait for a lease, counted from when all members have the release. The wait ends sooner when every member
has sent NO_HOLDERS, because all its clients have confirmed their losses. A view in between rules that out.

A node that gets the table, or catches up, may have missed such a release. So its grants wait in all lockspaces but
``default``, which is never released. That ends sooner if a member that has missed nothing waits for none.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

from dlm.table.bodies import Cause
from dlm.table.copies.lease import Lease
from dlm.table.messages import Message, prefix_of, released_space
from vsync.types.views import Member, View

__all__ = ["Cause", "FormerHolders", "cause_of"]

_ALL = b""
_NOBODY = 0  #: no node has this id


def cause_of(origin: Member, message: Message) -> Cause:
    """Return what identifies a forced release at all members."""
    return Cause(origin.node, *message.ring, message.serial)


@dataclass(slots=True)
class _Wait:
    prefix: bytes
    until: int
    silent: set[int]  #: the nodes that have to send NO_HOLDERS for an early end
    unstable: int | None = None  #: the position in the ring of a release that a member may still lack


class FormerHolders:
    """The waits of one node."""

    def __init__(self, lease: Lease) -> None:
        self._lease = lease
        self.waits: dict[Cause, _Wait] = {}
        self._ended = False  #: a wait has ended, and ``run`` has not said so yet

    def released(self, origin: Member, message: Message, position: int, members: Iterable[int], now: int) -> None:
        """A forced release has come, at this position of a ring with these members."""
        unstable = None if self._lease.alone else position
        prefix = prefix_of(released_space(message))
        wait = _Wait(prefix, self._lease.all_over(now), set(members) or {_NOBODY}, unstable)
        self.waits[cause_of(origin, message)] = wait

    def installed(self, view: View, witnesses: frozenset[int], now: int) -> None:
        """A regular view has come. ``witnesses``: if this node has missed messages, the members that have not."""
        for wait in self.waits.values():
            wait.silent = {_NOBODY}
            self._all_have(wait, now)
        if witnesses:
            self.waits[Cause(0, *view.id, 0)] = _Wait(_ALL, self._lease.all_over(now), {min(witnesses)})

    def no_holders(self, node: int, cause: Cause) -> None:
        """A member has sent NO_HOLDERS."""
        if (wait := self.waits.get(cause)) is None:
            return
        wait.silent.discard(node)
        if not wait.silent:
            self._ended = True
            if wait.prefix == _ALL:  # what the witness knows also covers earlier views
                self.waits = {other: each for other, each in self.waits.items() if other[0] or other > cause}
            else:
                del self.waits[cause]

    def run(self, stable: int, now: int) -> bool:
        """All members have the messages before ``stable``. Return ``True`` if a wait has ended since last time."""
        for cause, wait in list(self.waits.items()):
            if wait.unstable is not None and wait.unstable < stable:
                self._all_have(wait, now)
            if wait.unstable is None and now >= wait.until:
                del self.waits[cause]
                self._ended = True
        ended, self._ended = self._ended, False
        return ended

    def _all_have(self, wait: _Wait, now: int) -> None:
        if wait.unstable is not None:
            wait.until, wait.unstable = max(wait.until, self._lease.all_over(now)), None

    def may_hold(self, key: bytes) -> bool:
        """True if a client may rely on a lock of this name that the table has dropped."""
        return bool(key[0]) and any(key.startswith(wait.prefix) for wait in self.waits.values())

    def left(self, now: int) -> int:
        """Return how long the last wait may still take."""
        return max(0, max((wait.until for wait in self.waits.values()), default=0) - now)
