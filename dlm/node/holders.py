"""How a node names holders, and which ones when it refuses a request with ``again`` or ``timeout``."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import replace
from itertools import islice

from dlm.protocol.modes import EX, NAMES, NONE
from dlm.table.grants.lock import CONFLICTS, NOBODY, UNITS, Key, Lock
from dlm.table.messages import split_key
from dlm.table.names.packing import contents
from dlm.table.table import Table
from dlm.types.status import LockRow
from vsync.service import Credentials

MAX_NAMED = 3  #: holders in one refusal
MAX_SCANNED = 256  #: locks of one name, because all of its waiters may time out together
MAX_PROGRAM = 64  #: characters, as in the name of any session


def with_claimed_pid(who: Credentials) -> Credentials:
    """Append the process ID that a remote client claims to its name, which its locks carry to all nodes.

    ``pid`` stays 0, because purges, filters and advice trust that field. The key and the address are verified, so
    they are never cut for the claim's sake.
    """
    claim = f",claimed-pid={who.claimed_pid}"
    shortened = who.name[: MAX_PROGRAM - len(claim)]
    return replace(who, name=shortened + claim) if who.claimed_pid and "/" in shortened else who


def blocking_holders(table: Table, wanted: Sequence[tuple[bytes, int]], own: Key) -> tuple[bytes, list[Lock]]:
    """Return one of the ``wanted`` names and some of its holders, except the requester's lock ``own``.

    Holders in a conflicting mode are preferred. Without any, the request was behind another one in the queue, and
    any holder of more than NL is returned. This changes nothing, so it may be called in the middle of an event.
    """
    for key, mode in (*wanted, *((key, EX) for key, mode in wanted if mode != EX)):
        others = (lock for lock in _conflicting(table, key, mode) if lock.key != own)
        if found := list(islice(others, MAX_NAMED)):
            return key, found
    return b"", []


def _conflicting(table: Table, key: bytes, mode: int) -> Iterator[Lock]:
    entry = table.if_up_to_date(key)  # otherwise it may still list the locks of failed nodes
    if entry is None:
        return
    if (resource := contents(key, entry)) is None:
        return
    remaining = resource.held & CONFLICTS[mode]
    for lock in islice(resource.locks.values(), MAX_SCANNED):
        if not remaining:
            return
        if UNITS[lock.mode] & CONFLICTS[mode]:
            remaining -= UNITS[lock.mode]
            if lock not in table.waits.overdue.locks:
                yield lock


def lock_row(lock: Lock) -> LockRow:
    """Return a lock as ``show`` lists it."""
    node, session, h = lock.key
    return {
        "node": node,
        "session": session,
        "h": h,
        "mode": NAMES[lock.mode] if lock.mode != NONE else None,
        "asked": NAMES[lock.asked],
        "pid": lock.pid,
        "name": lock.program,
        "fence": lock.fence,
        "since_us": lock.since,
        "orphan": lock.orphan,
        "cached": lock.cached,
        "kept": lock.kept is not None and lock.kept.keep_ms > 0,
        "parked": node == NOBODY and lock.kept is not None,
        "together": [split_key(key)[1] for key in lock.multilock],
    }
