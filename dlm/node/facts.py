"""The facts of the table at one node: storing them, who may use them, and counting without a lock."""

from __future__ import annotations

import shlex
from typing import NamedTuple

import msgpack

from dlm.node.locks.confirmations import UNCONFIRMED, Confirmations
from dlm.node.locks.handles import Handle, Sessions
from dlm.node.locks.orphan_permissions import administers
from dlm.node.locks.replies import Replies
from dlm.node.stop_phase import Stop
from dlm.protocol import fact_rows
from dlm.protocol.arguments import BadArgument
from dlm.table import bodies
from dlm.table.copies.schedule import Stage
from dlm.table.copies.table_copy import Replica
from dlm.table.effects import Counted
from dlm.table.facts import LEAST_BYTES, Facts, charge, user_of
from dlm.table.facts.counters import NEEDS_LOCK
from dlm.table.facts.lineage import has_diverged, lineage_of
from dlm.table.grants.pins import Purpose, count_pins, other_owner
from dlm.table.messages import Kind, split_key
from dlm.table.names.packing import contents
from dlm.types.names import name_text
from vsync.helpers.text import shell_words
from vsync.service import Credentials
from vsync.store.copies import DISKS_LOST, NOT_BINDING, OVERRIDDEN, Stamp
from vsync.types.views import RingId

# -- access ----------------------------------------------------------------------------------------------------
# Who may use a job record, a counter or a tooz group now, and how many bytes of facts a user may have.

#: Bytes of one user's facts in the whole cluster. Operators have no limit. The client's node decides before it
#: sends anything, so members need not agree on this number, and requests in flight together can exceed it.
QUOTA = 100 << 20
NO_QUOTA = 1 << 62
ACCEPT = "an operator must check them with vsync recover"

_CAUSES = {
    DISKS_LOST: "too many stored copies are missing or corrupt",
    OVERRIDDEN: "an operator has continued without a majority of the stored copies",
    NOT_BINDING: "they come from a backup, or from a time when a node did not store them",
}
_NOUNS = {Purpose.JOB: "job record", Purpose.COUNTER: "counter", Purpose.GROUP: "tooz group"}
_DELETES = {Purpose.JOB: "dlm reset-once", Purpose.COUNTER: "dlm delete-counter"}


def doubt_text(cause: str) -> str:
    """Say what a table's ``doubt`` means."""
    return f"job records, counters and lockspaces may be outdated or missing, because {_CAUSES.get(cause, cause)}"


def diskless_text(replica: Replica) -> str:
    """Say why this cluster can have no job records or counters, and what to do; empty if it can."""
    return replica.store.diskless_text("job records and counters")


def cluster_refusal(replica: Replica) -> BadArgument | None:
    """Return the error if nobody may use facts, because they would be, or may have been, forgotten."""
    if text := diskless_text(replica):
        return BadArgument(text, code="no_state_dir")
    if cause := replica.table.facts.doubt:
        return BadArgument(f"{doubt_text(cause)}: {ACCEPT}", code="outdated")
    return None


def owner_refusal(replica: Replica, who: Credentials, key: bytes) -> BadArgument | None:
    """Return the error if the name is another user's fact. Operators get it too."""
    table, (space, name) = replica.table, split_key(key)
    entry = table.peek(key) if key in table.facts.rows else None
    if entry is None or entry.resource is None:
        return None
    owner = other_owner(entry.resource, table.spaces.by_name[space], who.uid, administers(replica, who))
    if owner is None:
        return None
    purpose = Purpose.of(name)
    name = name.removesuffix(b"/counter") if purpose is Purpose.COUNTER else name
    options = "" if space == "default" else f"--space={shlex.quote(space)}"
    shown, words = name_text(name), shell_words(name.decode(errors="surrogateescape"), options)
    text = (
        f"{_NOUNS[purpose]} {shown!r} belongs to user {owner}, not to user {who.uid}: use another name or your own "
        f"lockspace, or let its owner or an operator delete it with {_DELETES[purpose]} {words}"
    )
    return BadArgument(text, code="permission")


def refusal(replica: Replica, who: Credentials, key: bytes) -> BadArgument | None:
    """Return the error if this session may not create, use or write a fact with this name."""
    return cluster_refusal(replica) or owner_refusal(replica, who, key)


def may_write(replica: Replica, sessions: Sessions, handle: Handle) -> bool:
    """False if a write to the value block of this pinned name would be refused now."""
    caller = sessions.get(handle.session)
    return caller is None or refusal(replica, caller.who, handle.key) is None


def room(replica: Replica, who: Credentials, size: int) -> int:
    """Return how many more facts that are charged with ``size`` this session's user may create."""
    if administers(replica, who):
        return NO_QUOTA
    return max(QUOTA - replica.table.facts.charged.get(who.uid, 0), 0) // size


def pin_size(replica: Replica, key: bytes, account: int) -> int:
    """Return the charge for a new pin, which stores the value that its name has now."""
    entry = replica.table.peek(key)
    resource = entry and contents(key, entry)
    return charge(key, fact_rows.packed(fact_rows.PinRow(account, resource.value if resource else b"")))


def growth_refusal(replica: Replica, who: Credentials, key: bytes, value: bytes) -> BadArgument | None:
    """Return the error if this value would take the user of a pinned name beyond the quota, or further beyond it.

    That user is charged whoever writes, because several users may share a fact.
    """
    facts = replica.table.facts
    row = facts.rows[key]
    account, user = msgpack.unpackb(row)[0], user_of(row)
    growth = charge(key, fact_rows.packed(fact_rows.PinRow(account, value))) - charge(key, row)
    is_operators = user != who.uid and user in (0, replica.host.config.uid)
    if growth <= 0 or facts.charged[user] + growth <= QUOTA or is_operators or administers(replica, who):
        return None
    return quota_refusal(replica, user, growth)


def quota_refusal(replica: Replica, user: int, size: int) -> BadArgument:
    """Return the error for a user who has no room for ``size`` more bytes."""
    used = replica.table.facts.charged.get(user, 0)
    text = (
        f"user {user} may store at most {QUOTA} bytes of job records, counters, tooz groups and lockspaces, has "
        f"{used}, and needs {size} more (each counts as at least {LEAST_BYTES}): delete unused ones with "
        f"{', '.join(_DELETES.values())} or dlm space release"
    )
    return BadArgument(text, code="too_many")


# -- storing ---------------------------------------------------------------------------------------------------
# Hands the table's facts to the store (``vsync.store``), and sends the replies that have waited for it.
#
# The table's position is the store's. A reply about a fact waits first until all members have the change, and then
# until a quorum has stored it. The first keeps it in a table that continues, and the second in one that is built
# from copies.


class Storing:
    """It works only while the node may reply, so the table is complete, in the present view, and between events."""

    def __init__(self, replica: Replica, replies: Replies) -> None:
        self._replica, self._replies, self._store = replica, replies, replica.store
        self._is_due = False
        self.is_active = False  #: it is due, or the store has a deadline
        self._store.on_progress, self._store.last_change = self.wake, self._last_change
        replica.schedule.add(Stage.LOCKS, self, "is_active", self._next_deadline, self._run, quiet=True)

    def wake(self) -> None:
        """Something has changed: a fact, the view, the table, or what is stored. Plain inputs can do that too."""
        self._is_due = self.is_active = self._store.is_attached
        self._replica.schedule.invalidate()

    def _last_change(self) -> int | None:
        replica, facts = self._replica, self._replica.table.facts
        is_settled = replica.may_reply and not replica.backlog.busy and replica.provisional.state is None
        return facts.last if is_settled and self._store.rows is facts.rows else None

    def _next_deadline(self) -> int | None:
        return self._replica.now if self._is_due else self._store.deadline

    def _run(self, now: int) -> None:
        store, facts = self._store, self._replica.table.facts
        if self._is_due:
            facts.notify = self.wake
            self._write(facts)
            self._is_due = False
            if facts.last > facts.confirmed:
                store.expect(facts.last)
                self._confirm(facts)
        store.fire(now)
        self.is_active = self._is_due or store.deadline is not None

    def _write(self, facts: Facts) -> None:
        """Each view needs a write, even without a change: votes can change only after that."""
        store, table = self._store, self._replica.table
        if facts.doubt:  # beside a node of 0.7.0 it has begun no lineage
            store.last_loss = table.ring.seq
        if store.rows is not facts.rows:
            store.last_loss = max(store.last_loss, lineage_of(facts.rows).ring)
            if has_diverged(store.rows, table):
                store.keep()
        is_current = facts.unwritten == {} and store.stamp is not None and store.stamp.view == table.ring
        if not is_current and not store.is_writing:
            changed, facts.unwritten = facts.unwritten, {}
            changes = None if changed is None else {key: facts.rows.get(key) for key in changed}
            store.write(Stamp(table.ring, table.applied, store.view is not None), facts.rows, changes)

    def _confirm(self, facts: Facts) -> None:
        """A provisional table confirms nothing: an older one may replace it, without what only one disk had."""
        if self._store.confirmed > facts.confirmed and self._replica.provisional.state is None:
            facts.confirm(self._store.confirmed)
            self._replies.retry_stored()


# -- counts ----------------------------------------------------------------------------------------------------
# The ``count`` requests of this node's clients (``dlm.table.facts.counters``).
#
# Each gets the counter's value, an error, or ``retry``, which promises that nothing was added. The outcome is
# unknown only if the node fails or drops out meanwhile. A node that stops finishes what it has sent, and then tells
# all clients that it adds nothing more. So a client whose request has crossed the end of the session knows that it
# may repeat it.

DISKS = "disks"  #: a third reason to retry: earlier changes wait for the disks


class _Asked(NamedTuple):
    session: int
    rid: int
    key: bytes
    view: RingId
    adds: bool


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
        if replica.open and (refused := refusal(replica, who, key)):
            raise refused
        if retry := self._why_not(key, amount is not None):
            self._host.reply(session, rid, {"retry": retry})
            return
        self._ticket += 1
        self._asked[self._ticket] = _Asked(session, rid, key, replica.table.ring, amount is not None)
        # The table compares numbers of counters, so that it also sees the requests that are in flight.
        more = room(replica, who, LEAST_BYTES) if may_create else 0
        allowed = more and more + count_pins(replica.table.waits, Purpose.COUNTER.account(who.uid))
        user = who.uid, administers(replica, who), allowed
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
        # An addition that is void here may have been applied and stored in its own view, by a member that has left.
        if asked.adds and asked.view != self._replica.table.ring:
            position = max(position, facts.await_view())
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
