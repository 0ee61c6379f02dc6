"""Who may use a job record, a counter or a tooz group now, and how many of them a user may have."""

from __future__ import annotations

import shlex

from dlm.node.locks.handles import Handle, Sessions
from dlm.node.locks.orphan_permissions import administers
from dlm.protocol.arguments import BadArgument
from dlm.table.copies.table_copy import Replica
from dlm.table.grants.pins import Purpose, count_pins, other_owner
from dlm.table.messages import split_key
from dlm.types.names import name_text
from vsync.helpers.text import shell_words
from vsync.service import Credentials
from vsync.store.copies import DISKS_LOST, NOT_BINDING, OVERRIDDEN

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
