"""Notices the states of libraries of 0.6.0, so that none is silently replaced by an empty or an older one.

Such a state is in its programs and their snapshot files, and the group service has a *record* of it. A record can
end, so each node also stores a *mark* when a member of that release continues a state. It does so by itself, since
that happens mostly during an upgrade, when nothing is stored in common. The mark moves into the catalog as soon as
that runs, and no program is served before the marks of all members have.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from itertools import islice
from typing import Any

import msgpack

from vsync.errors import Backpressure
from vsync.helpers.shapes import unpacked
from vsync.services.groups.epochs import NO_EPOCH
from vsync.services.host import NodeHost
from vsync.services.states.catalog import PASTS_KEPT, USED, Past
from vsync.services.states.log import Log
from vsync.services.states.messages import MARKS, NOWHERE, PLACE, Place
from vsync.store.store import REPAIR_US
from vsync.types.views import REPLICA_DATA, View

MARKS_ASIDE = 0x100  #: in the commit token of a member that has marks of its own
MARKS_AT_ONCE = 500
_ROW = b"m"


class Former:
    """``step`` does what is due, and may be called at any time."""

    def __init__(self, host: NodeHost, log: Log) -> None:
        self.due: int | None = None
        self._host, self._log = host, log
        #: The empty name stands for all that have found no room.
        self._marks = {key[1:].decode(): unpacked(row, PLACE) for key, row in log.copy.own_rows(_ROW).items()}
        self._unheard: set[int] = set()  # members whose marks have not been delivered in this view
        self._is_sending = self._may_have_settled_records = False
        if host.groups.stored.is_of_former_release:
            self._mark_records()

    def _mark_records(self) -> None:
        """After a crash, a record no longer says when its state was continued, so assume the last primary ring."""
        epochs, last = self._host.groups.stream.epochs, self._host.engine.record.last_primary
        for name, record in sorted(epochs.records.items()):
            self._note(name, epochs.last_claim(name) if record.epoch.position else (last.seq, last.rep, 0))

    # -- what the service asks

    def obstacle(self, name: str) -> str:
        """Return why it cannot be known yet what has become of this name, for people."""
        groups, view = self._host.groups, self._log.view
        if self._unheard or view is None or not groups.has_merged(view, name):
            return "the members of a new view are still comparing what they have"
        for each in groups.table.get(name).members.values():
            if each.data == REPLICA_DATA:
                where = f"{each.name} (pid {each.pid}) on node {self._host.config.name(each.node)}"
                return f"{where} has it open with the library of 0.6.0; stop that program gracefully"
        return ""

    def last_use(self, name: str) -> Place:
        """Return the last place at which this node knows 0.6.0 to have continued a state of this name."""
        claimed = self._host.groups.stream.epochs.last_claim(name)
        return max(
            self._past(name).used, self._marks.get(name, NOWHERE), (claimed.seq, claimed.rep, claimed.position)
        )

    def since(self, name: str) -> Place:
        """Return the place up to which a decision about this name settles its past."""
        assert self._log.view is not None
        return max(self.last_use(name), (*self._log.view.id, 0))

    def why_lost(self, name: str) -> str:
        """Like ``Catalog.why_lost``, with what only this node knows so far."""
        cleared = self._past(name).cleared
        has_record = cleared == NOWHERE and name in self._host.groups.stream.epochs.records
        return USED if has_record or self.last_use(name) > cleared else self._log.catalog.why_lost(name)

    def record_of(self, name: str, files: Sequence[int]) -> Mapping[str, Any]:
        """Return what an importer needs for its proof. Asking changes nothing, so a failed import keeps it."""
        stream = self._host.groups.stream
        record = stream.epochs.records.get(name)
        epoch = NO_EPOCH if record is None else record.epoch
        return {"epoch": list(epoch), **stream.outlook(name, epoch, files)}

    def _past(self, name: str) -> Past:
        return self._log.catalog.pasts.get(name, Past())

    # -- marks

    def mark(self, name: str, place: Place) -> None:
        """A library of 0.6.0 has continued a state of this name at this place."""
        self._note(name, place)
        self._log.disk_changed()

    def _note(self, name: str, place: Place) -> None:
        name = name if name in self._marks or len(self._marks) < PASTS_KEPT else ""
        if place > max(self._marks.get(name, NOWHERE), self._past(name).cleared):
            self._marks[name] = place
            self._log.copy.set_own_row(_ROW + name.encode(), msgpack.packb(place))
            self.due = self._host.now

    def aside(self) -> dict[int, bytes]:
        """Return this node's announcement."""
        return {MARKS_ASIDE: b""} if self._marks else {}

    def installed(self, view: View) -> None:
        """A regular view has begun. A returning node may have brought a record that was settled meanwhile."""
        self._unheard = {node for node, entry in view.entries.items() if MARKS_ASIDE in entry.announcements}
        self._is_sending = False
        self.settled()

    def heard(self, node: int) -> None:
        """The last marks of a member have been delivered."""
        self._unheard.discard(node)

    def settled(self) -> None:
        """The past of a name may have been cleared."""
        self._may_have_settled_records, self.due = True, self._host.now

    def step(self) -> None:
        """Send this node's marks, and end the records that are settled."""
        log, groups = self._log, self._host.groups
        self.due = None
        has_marks = not self._is_sending and (self._marks or self._host.me.node in self._unheard)
        if log.view is None or not (has_marks or self._may_have_settled_records):
            return
        if log.is_current and groups.has_merged(log.view):
            if self._may_have_settled_records:
                self._end_records()
            if not has_marks or self._send_marks():
                return
        self.due = self._host.now + REPAIR_US // 10

    def _send_marks(self) -> bool:
        marks = list(islice(self._marks.items(), MARKS_AT_ONCE))
        try:
            self._log.send(MARKS, "", (marks, len(marks) == len(self._marks)), partial(self._confirmed, marks))
        except Backpressure:
            return False
        self._is_sending = True
        return True

    def _confirmed(self, marks: Sequence[tuple[str, Place]], _: object) -> None:
        for name, place in marks:
            if self._marks.get(name) == place:
                del self._marks[name]
                self._log.copy.set_own_row(_ROW + name.encode(), None)
        self._is_sending, self.due = False, self._host.now

    def _end_records(self) -> None:
        """An import ends the proof of its file. Otherwise 0.6.0 would continue from that after a downgrade."""
        self._may_have_settled_records = False
        records = self._host.groups.stream.epochs.records
        places = {name: self._past(name).cleared for name in records}
        if cleared := {name: at for name, at in places.items() if at != NOWHERE and self.last_use(name) <= at}:
            self._log.when_confirmed(partial(self._host.groups.end_records, cleared))
