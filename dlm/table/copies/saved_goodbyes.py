"""Which failures a view withdraws, because their nodes had stopped gracefully without a quorum (M20). Pure.

Such a node saves its goodbye with its table, and reports it in the commit token after the next start. A node has
one membership in a view, so the last view of that table identifies the membership that the goodbye has ended.

An application that has begun a recovery relies on the names being blocked. A goodbye therefore counts only while no
node can have reported the failure as ready for recovery: in the view that creates the failure, or during the *wait*
that follows a restored table. Whether a view has a wait follows from its entries, and never changes. A wait
continues only if every member with the table reports it, so it cannot return after a view without it.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import NamedTuple

import msgpack

from dlm.table.messages import TAG
from vsync.helpers.shapes import COUNT, PAIR, unpacked
from vsync.types.views import NO_RING, RingId, View

GOODBYE_ASIDE = 0x1600 | TAG  #: In the commit token: a ``GoodbyeReport``.


class Wait(NamedTuple):
    """The failures of a restored table for which a goodbye may still come."""

    ring: RingId  #: the last view of the saved table
    position: int  #: of the view that restored it, and so of these failures
    returned: tuple[int, ...]  #: the nodes that have been in a view since, and so have nothing more to say
    rest: int  #: µs until the members should end the wait. Safety does not depend on it


class GoodbyeReport(NamedTuple):
    """What one member reports."""

    goodbye: RingId = NO_RING  #: the view in which its previous process has stopped gracefully
    wait: Wait | None = None  #: of its last primary view

    def encode(self) -> bytes:
        """Return small bytes for the commit token."""
        packed: bytes = msgpack.packb((self.goodbye, [] if self.wait is None else [self.wait]))
        return packed

    @classmethod
    def decode(cls, data: bytes) -> GoodbyeReport:
        """Reverse ``encode``. Nonsense means that the member reports nothing."""
        try:
            goodbye, waits = unpacked(data, (PAIR, [(PAIR, COUNT, [COUNT], COUNT)]))
        except ValueError:
            return cls()
        return cls(RingId(*goodbye), next((Wait(RingId(*ring), *rest) for ring, *rest in waits), None))


def reported_wait(view: View, continuing: Iterable[int]) -> Wait | None:
    """Return the wait of the table that these members bring into the view."""
    reports = _reports(view)
    waits = [reports.get(node, GoodbyeReport()).wait for node in continuing]
    if not waits or waits[0] is None or any(each is None or each[:3] != waits[0][:3] for each in waits):
        return None
    return waits[0]._replace(rest=min(each.rest for each in waits if each is not None))


def goodbyes_in(view: View, continuing: Iterable[int], ring: RingId, position: int) -> dict[int, int]:
    """Return, by node, the position of the failures that its goodbye withdraws.

    The table comes from the view ``ring``, and enters this view at ``position``.
    """
    wait, found = reported_wait(view, continuing), {}
    for node, report in _reports(view).items():
        if report.goodbye == ring != NO_RING:
            found[node] = position
        elif wait is not None and report.goodbye == wait.ring and node not in wait.returned:
            found[node] = wait.position
    return found


def _reports(view: View) -> dict[int, GoodbyeReport]:
    """The view of a lock recording has no reports."""
    entries = sorted(view.entries.items())
    return {node: GoodbyeReport.decode(entry.announcements.get(GOODBYE_ASIDE, b"")) for node, entry in entries}
