"""The ``install_facts`` requests of operators, and what an INSTALL means for each node's clients.

``dlm.table.facts.installation`` has the rules of the table. The reply ``retry`` promises that nothing was changed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from dlm.node.facts import DISKS, diskless_text
from dlm.node.jobs import PacedJobs
from dlm.node.locks.cached_locks import CachedLocks
from dlm.node.locks.confirmations import UNCONFIRMED, Confirmations
from dlm.node.locks.handles import Sessions
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.stop_phase import Stop
from dlm.protocol import fact_rows
from dlm.protocol.arguments import BadArgument
from dlm.protocol.fact_rows import BUSY, SpaceRow
from dlm.protocol.modes import EX
from dlm.table import bodies
from dlm.table.copies.table_copy import Replica
from dlm.table.effects import FactsInstalled
from dlm.table.lockspace_options import Configured, Options
from dlm.table.messages import Kind, prefix_of
from vsync.wire.versions import INSTALLS_FACTS, older_members

VIEW = "view"  #: a reason to retry: this node has no final table in a primary view, or the view has changed


class FactInstalls:
    """Those of one node."""

    def __init__(
        self, replica: Replica, sessions: Sessions, confirmations: Confirmations, cached: CachedLocks,
        parked: ParkedLocks, jobs: PacedJobs, configured: Configured, stop: Stop,
    ) -> None:  # fmt: skip
        self._replica, self._host, self._sessions = replica, replica.host, sessions
        self._confirmations, self._cached, self._parked = confirmations, cached, parked
        self._jobs, self._configured, self._stop = jobs, configured, stop
        self._asked: dict[int, tuple[int, int]] = {}  # session and request by ticket, until the table has decided
        self._ticket = 0
        self._logged: int | None = None  # the last session that the log names; one recovery has many requests

    def ask(
        self,
        session: int,
        rid: int,
        rows: Iterable[tuple[bytes, bytes | None]],
        is_repeat: bool,
        expected: tuple[bytes, ...],
    ) -> None:
        """Send a portion that ``fact_rows.is_portion`` accepts. Raises ``BadArgument``."""
        replica, who = self._replica, self._sessions[session].who
        if retry := self._why_not_now():
            self._host.reply(session, rid, {"retry": retry})
            return
        portion = tuple((key, row if 0 in key else self._as_configured(key, row)) for key, row in rows)
        if not fact_rows.is_portion(portion):
            raise BadArgument("the rows are too large with what the configuration sets: send fewer")
        if session != self._logged:
            self._logged = session
            self._host.event("dlm.facts_installed", uid=who.uid, pid=who.pid, program=who.name)
        self._expire_overdue(portion)
        self._ticket += 1
        self._asked[self._ticket] = session, rid
        replica.store.listen()
        replica.send(Kind.INSTALL, bodies.Install(self._ticket, portion, is_repeat, *replica.table.ring, expected))

    def _why_not_now(self) -> str:
        """Return the reason to retry. Raises ``BadArgument`` if waiting would not help."""
        replica, view = self._replica, self._replica.primary
        if view is None or not replica.may_reply or replica.provisional.state is not None or self._stop.phase:
            return VIEW
        if older := ", ".join(map(self._host.config.name, older_members(view, INSTALLS_FACTS))):
            text = f"job records, counters and lockspaces cannot be installed before you upgrade {older}"
            raise BadArgument(text, code="older_node")
        if text := diskless_text(replica):
            raise BadArgument(text, code="no_state_dir")
        if replica.store.view is None:
            text = "nothing can be stored while a member runs no lock service: enable it there, or stop that node"
            raise BadArgument(text, code="not_supported")
        return DISKS if replica.store.is_stalled else ""

    def _as_configured(self, key: bytes, data: bytes | None) -> bytes:
        """What this node's file says about a lockspace wins, as it would at the next start of all nodes."""
        name, row = key.decode(), fact_rows.read(key, data)
        assert isinstance(row, SpaceRow)
        options = Options(*row.options).changed(self._configured.changes(name))
        return fact_rows.packed(SpaceRow(*self._configured.owners.get(name, row[:-1]), options))

    def _expire_overdue(self, portion: Sequence[tuple[bytes, bytes | None]]) -> None:
        """An overdue lock stays until it is in somebody's way (M24)."""
        if not self._replica.table.waits.parked:
            return
        if names := [(key, EX) for key, _ in portion if 0 in key]:
            self._parked.make_way(names)
        for key, data in portion:
            if isinstance(row := fact_rows.read(key, data), SpaceRow) and not Options(*row.options).keeps:
                self._jobs.start(self._parked.expire_lockspace(prefix_of(key.decode())))

    def outcome(self, effect: FactsInstalled) -> None:
        """The table has applied an INSTALL of any node. Cached locks are taken back for the next attempt.

        Even a refusal waits for all members: if the view changes first, they may apply it with another result.
        """
        for key, code in (effect.refused or {}).items():
            if code == BUSY:
                self._cached.make_way(key)
        if effect.node == self._replica.me and (asked := self._asked.pop(effect.ticket, None)) is not None:
            if effect.refused is None:  # a member that has left may have applied and stored it in its own view
                view = self._replica.table.facts.await_view()
                self._confirmations.reply_when_stored(*asked, {"retry": VIEW}, view)
            else:
                self._confirmations.reply_when_stored(*asked, {"refused": [*map(list, effect.refused.items())]})

    def start_over(self) -> None:
        """This node's membership has ended."""
        asked, self._asked = self._asked, {}
        for session, rid in asked.values():
            self._host.refuse(session, rid, "lost", UNCONFIRMED)
