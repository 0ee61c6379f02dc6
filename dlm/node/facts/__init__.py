"""The facts of the table at one node: storing them, who may use them, and counting without a lock."""

from __future__ import annotations

import shlex

from dlm.node.locks.handles import Handle, Sessions
from dlm.node.locks.orphan_permissions import administers
from dlm.node.locks.replies import Replies
from dlm.protocol.arguments import BadArgument
from dlm.table.copies.schedule import Stage
from dlm.table.copies.table_copy import Replica
from dlm.table.facts import Facts
from dlm.table.grants.pins import Purpose, count_pins, other_owner
from dlm.table.messages import split_key
from dlm.types.names import name_text
from vsync.helpers.text import shell_words
from vsync.service import Credentials
from vsync.store.copies import DISKS_LOST, NOT_BINDING, OVERRIDDEN, Stamp

# -- access ----------------------------------------------------------------------------------------------------
# Who may use a job record, a counter or a tooz group now, and how many of them a user may have.

#: Of one user in the whole cluster. Operators have no limit.
QUOTAS = {Purpose.JOB: 1000, Purpose.COUNTER: 100_000, Purpose.GROUP: 100_000}
NO_QUOTA = 1 << 62
ACCEPT = "check the jobs and counters, then run dlm accept-loss"

_CAUSES = {
    DISKS_LOST: "most nodes have lost their stored copies",
    OVERRIDDEN: "an operator has continued without a majority of the stored copies",
    NOT_BINDING: "they come from a backup, or from a time when a node ran 0.6.0",
}
_NOUNS = {Purpose.JOB: "job record", Purpose.COUNTER: "counter", Purpose.GROUP: "tooz group"}
_DELETES = {Purpose.JOB: "dlm reset-once", Purpose.COUNTER: "dlm delete-counter"}


def doubt_text(cause: str) -> str:
    """Say what a table's ``doubt`` means."""
    return f"job records, counters and lockspaces may be outdated or missing, because {_CAUSES.get(cause, cause)}"


def diskless_text(replica: Replica) -> str:
    """Say why this cluster can have no job records or counters; empty if it can."""
    names = ", ".join(map(replica.host.config.name, replica.store.diskless))
    return names and f"job records and counters need a state_dir on most nodes, but there is none on {names}"


def cluster_refusal(replica: Replica) -> BadArgument | None:
    """Return the error if nobody may use facts, because they would be, or may have been, forgotten."""
    if text := diskless_text(replica):
        return BadArgument(f"{text}: give each node its own state_dir", code="no_state_dir")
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


def quota(replica: Replica, who: Credentials, purpose: Purpose) -> int:
    """Return how many pins of a purpose this session's user may have."""
    if administers(replica, who):
        return NO_QUOTA
    former = count_pins(replica.table.waits, Purpose.FORMER.account(who.uid)) if purpose is Purpose.JOB else 0
    return QUOTAS[purpose] - former


def quota_refusal(purpose: Purpose) -> BadArgument:
    """Return the error for a user who has no room for another pin."""
    how = f" with {_DELETES[purpose]} NAME" if purpose in _DELETES else ""
    text = f"a user may have at most {QUOTAS[purpose]} {_NOUNS[purpose]}s: delete unused ones{how}"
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
        self._store.on_progress = self.wake
        replica.schedule.add(Stage.LOCKS, self, "is_active", self._next_deadline, self._run, quiet=True)

    def wake(self) -> None:
        """Something has changed: a fact, the view, the table, or what is stored. Plain inputs can do that too."""
        self._is_due = self.is_active = self._store.is_attached
        self._replica.schedule.invalidate()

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
        is_current = facts.unwritten == {} and store.stamp is not None and store.stamp.view == table.ring
        if not is_current and not store.is_writing:
            changed, facts.unwritten = facts.unwritten, {}
            store.write(Stamp(table.ring, table.applied, store.view is not None), facts.rows, changed)

    def _confirm(self, facts: Facts) -> None:
        """A provisional table confirms nothing: an older one may replace it, without what only one disk had."""
        if self._store.confirmed > facts.confirmed and self._replica.provisional.state is None:
            facts.confirm(self._store.confirmed)
            self._replies.retry_stored()
