"""The ``count`` requests of this node's clients (``dlm.table.facts.counters``).

Each gets the counter's value, an error, or ``retry``, which promises that nothing was added. The outcome is unknown
only if the node fails or drops out meanwhile. A node that stops finishes what it has sent, and then tells all
clients that it adds nothing more. So a client whose request has crossed the end of the session knows that it may
repeat it.
"""

from __future__ import annotations

from typing import NamedTuple

from dlm.node import facts as access
from dlm.node.locks.confirmations import UNCONFIRMED, Confirmations
from dlm.node.locks.handles import Sessions
from dlm.node.locks.orphan_permissions import administers
from dlm.node.stop_phase import Stop
from dlm.table import bodies
from dlm.table.copies.table_copy import Replica
from dlm.table.effects import Counted
from dlm.table.facts.counters import NEEDS_LOCK
from dlm.table.grants.pins import Purpose
from dlm.table.messages import Kind

DISKS = "disks"  #: a third reason to retry: earlier changes wait for the disks


class _Asked(NamedTuple):
    session: int
    rid: int
    key: bytes


class Counts:
    """Those of one node."""

    def __init__(self, replica: Replica, sessions: Sessions, confirmations: Confirmations, stop: Stop) -> None:
        self._replica, self._sessions, self._confirmations, self._stop = replica, sessions, confirmations, stop
        self._host = replica.host
        self._asked: dict[int, _Asked] = {}  # by ticket, until the reply
        self._ticket = 0
        self._has_ended = False  # the clients have been told so

    @property
    def are_pending(self) -> bool:
        """True if a reply is missing that will probably come soon."""
        return bool(self._asked) and self._replica.open and not self._replica.store.is_stalled

    def ask(self, session: int, rid: int, key: bytes, amount: int | None, start: int, may_create: bool) -> None:
        """Add ``amount`` to a counter, or read it. Raises ``BadArgument``."""
        replica, who = self._replica, self._sessions[session].who
        if replica.open and (refused := access.refusal(replica, who, key)):
            raise refused
        if retry := self._why_not(key, amount is not None):
            self._host.reply(session, rid, {"retry": retry})
            return
        self._ticket += 1
        self._asked[self._ticket] = _Asked(session, rid, key)
        quota = access.quota(replica, who, Purpose.COUNTER) if may_create else 0
        user = who.uid, administers(replica, who), quota
        replica.store.listen()
        replica.send(Kind.COUNT, bodies.Count(key, self._ticket, amount, start, *user, *replica.table.ring))

    def _why_not(self, key: bytes, adds: bool) -> str:
        """Whatever makes a lock wait, or refuses it, is left to a lock."""
        replica, failures = self._replica, self._replica.table.failures
        if self._stop.phase or self._stop.drained_by or replica.paused or replica.now >= replica.lease.deadline:
            return NEEDS_LOCK
        if not replica.may_reply or replica.store.view is None or replica.provisional.state is not None:
            return NEEDS_LOCK
        if failures.all and failures.affects(key):
            return NEEDS_LOCK
        return DISKS if adds and replica.store.is_stalled else ""

    def outcome(self, effect: Counted) -> None:
        """The table has applied a COUNT of this node."""
        asked, facts = self._asked.get(effect.ticket), self._replica.table.facts
        if asked is None:
            return

        def reply(is_confirmed: bool) -> None:
            if is_confirmed:  # else ``start_over`` follows
                del self._asked[effect.ticket]
                field = "value" if type(effect.result) is bytes else "retry"
                self._host.reply(asked.session, asked.rid, {field: effect.result})
                self.review_stop()

        # Even a refusal waits for all members: if the view changes first, they may apply it with another result.
        position = max(facts.needed(asked.key), facts.base) if type(effect.result) is bytes else 0
        self._confirmations.reply_when_stored(asked.session, asked.rid, reply, position)

    def start_over(self) -> None:
        """This node's membership has ended."""
        asked, self._asked = self._asked, {}
        for each in asked.values():
            self._host.refuse(each.session, each.rid, "lost", UNCONFIRMED)
        self.review_stop()

    def review_stop(self) -> None:
        """Tell the clients if the node stops, and has answered all that it has added."""
        if self._stop.phase and not self._asked and not self._has_ended:
            self._has_ended = True
            for session in sorted(self._sessions):
                self.opened(session)

    def opened(self, session: int) -> None:
        """A client has connected."""
        if self._has_ended:
            self._host.push(session, "dlm", "counts_ended", {})
