"""Operators who record a lock table as ``dlm record`` does, and run the file again.

REPLAY    A recording runs again to the same marks and the same end.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from dlm.table.copies import recording
from tests.lab.locks.rules import TableRules
from tests.lab.ring.simulator.cluster import SimCluster
from tests.lab.ring.simulator.host import SimNode
from vsync.testing.evs_views import Violation

FIRST_SESSION = 400_000


@dataclass(slots=True)
class _Tape:
    node: SimNode
    incarnation: int
    asked: str = ""  #: the verb of the request without a reply
    start: list[Any] = field(default_factory=list)  #: the head and the table
    rows: list[Any] = field(default_factory=list)


class Recordings:
    """The recordings of a run."""

    def __init__(self, cluster: SimCluster, tables: TableRules) -> None:
        self._cluster, self._tables = cluster, tables
        self._tapes: dict[int, _Tape] = {}  # by session
        self._session = FIRST_SESSION

    def begin(self, node: SimNode, duration: int) -> None:
        """Record at this node for so many µs."""
        self._session += 1
        self._tapes[self._session] = _Tape(node, node.incarnation)
        node.open_session(self._session, "recorder")
        self._ask(self._session, "record")
        self._cluster.scheduler.after(duration, self._end, self._session)

    def end_all(self) -> None:
        """End the recordings that still run."""
        for session in list(self._tapes):
            self._end(session)

    def _end(self, session: int) -> None:
        if session in self._tapes and not self._tapes[session].asked:
            self._ask(session, "record_end")

    def _ask(self, session: int, verb: str) -> None:
        tape = self._tapes[session]
        tape.asked = verb
        if tape.node.incarnation == tape.incarnation:
            tape.node.request(session, 1, "dlm", verb, {})

    def reply(self, session: int, ok: bool, data: Any) -> None:
        """Read a reply, if it is for a recorder. Raises ``Violation``."""
        tape = self._tapes.get(session)
        if tape is None:
            return
        verb, tape.asked = tape.asked, ""
        if not ok:
            self._hang_up(session)
        elif verb == "record_end":
            self._finish(session, ("end", data["position"], data["digest"], "stopped"))
        elif data:
            tape.start.append(("head" if verb == "record" else "table", data))
            self._ask(session, "record_read")

    def push(self, session: int, row: Any) -> None:
        """Read a row, if it is for a recorder. Raises ``Violation``."""
        tape = self._tapes.get(session)
        if tape is None:
            return
        if row[0] != "end":
            tape.rows.append(row)
        elif tape.asked in ("record", "record_read"):
            self._hang_up(session)
        else:
            self._finish(session, row)

    def _hang_up(self, session: int) -> None:
        self._tapes.pop(session).node.close_session(session)

    def _finish(self, session: int, end: Any) -> None:
        tape = self._tapes[session]
        self._hang_up(session)
        if self._tables.damaged:
            return
        file = recording.header() + b"".join(map(recording.frame, [*tape.start, *tape.rows, end]))
        where = f"the recording of node {tape.node.id}"
        replay = recording.Replay(recording.read(file, where)[0], where)
        replay.run()
        if replay.problems:
            raise Violation("REPLAY", f"{where}: {replay.problems[0]}")
