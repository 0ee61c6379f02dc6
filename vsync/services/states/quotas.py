"""What a node refuses before it sends a message: too much for a state, for a user, or for the disks.

These decisions are the sender's alone, so the nodes' files need not agree on the limits. Writes that several nodes
send simultaneously can exceed a limit by their own size.

Only a program knows what its writes do to its state, so the size is that of the newest checkpoint. A write to a
state that seems too large is refused for good only after the writer has made a new checkpoint.

*Removals* are admitted beyond the limits, and on disks that are short of room. The node cannot verify that a write
is one, so they have bounds too: the log must still be replaced by a checkpoint, whose size ``check_upload`` limits,
and a disk stops taking them before it is full.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from vsync.errors import RequestFailed
from vsync.helpers.text import size_text
from vsync.services.states.log import Log
from vsync.services.states.state import State
from vsync.store.blocks import LAST_BYTES, RESERVE_BYTES
from vsync.store.store import Store
from vsync.types.limits import STATE_SETTINGS, STATES_PREFIX

MB = 1 << 20
LEAST_LOG = 4 << 20  #: bytes of writes before a checkpoint is due, unless the limit is near
LEAST_REMOVAL = 1 << 20  #: bytes of a checkpoint and its log, below which a removal causes no checkpoint
UNCONFIRMED_BYTES = 8 << 20  #: that a node must keep in memory; beyond that, further large messages wait
SENT_BYTES = 2 << 20  #: of one node's messages that are not delivered yet
SMALL_BYTES = 16 << 10  #: Messages up to this size may use twice as much, so that large ones do not starve them.
#: A disk with less room asks for no further writes. It exceeds what can be under way, so those still fit.
LOW_ROOM = 32 << 20
#: What such a disk reports. Members compare the text, so a node of 0.7.0, which has another one, counts as full.
SHORT = f"only removals fit: less than {size_text(RESERVE_BYTES + LOW_ROOM)} are free"
FULL = f"at most {size_text(LAST_BYTES)} are free"
#: Such a node cannot confirm even a removal: see ``Blocks.is_behind``.
BEHIND = f"it has yet to catch up, and less than {size_text(RESERVE_BYTES + LOW_ROOM)} are free"
_RAISE = f"raise the limit with vsync config set {STATES_PREFIX}"


def shortage(room: int, is_behind: bool) -> str:
    """Return what a disk with this much room beyond its reserve tells the members."""
    if room >= LOW_ROOM:
        return ""
    return FULL if room + RESERVE_BYTES <= LAST_BYTES else BEHIND if is_behind else SHORT


class Quotas:
    """``settings`` is the table ``[states]`` of the configuration. What an operator has set takes precedence."""

    def __init__(self, settings: Mapping[str, Any], log: Log, store: Store) -> None:
        self._file: dict[str, int] = {**STATE_SETTINGS, **settings}
        self._log, self._store = log, store

    def _setting(self, key: str) -> int:
        shared = self._log.catalog.limits
        return shared.values.get(key, self._file[key]) if shared else self._file[key]

    def settings(self) -> dict[str, int]:
        """Return the limits in effect, with the keys of ``vsync config``."""
        return {STATES_PREFIX + key: self._setting(key) for key in STATE_SETTINGS}

    def reached(self) -> dict[str, int]:
        """Return those of the ``settings`` because of which a write or a creation would now be refused."""
        catalog = self._log.catalog
        usages = [catalog.usage(uid) for uid in {state.access.uid for state in catalog.states.values()}]
        is_reached = {
            "state_mb": any(state.size > self.limit_of(state) for state in catalog.states.values()),
            "user_mb": any(size > self._user_bytes for _, size in usages),
            "user_states": any(count >= self._setting("user_states") for count, _ in usages),
        }
        return {STATES_PREFIX + key: self._setting(key) for key in STATE_SETTINGS if is_reached[key]}

    @property
    def _user_bytes(self) -> int:
        return self._setting("user_mb") * MB

    def limit_of(self, state: State) -> int:
        """Return how many bytes a state may have."""
        return max(self._setting("state_mb") * MB, state.limit)

    def is_save_due(self, state: State, times: int = 1) -> bool:
        """True if the log has grown as large as the checkpoint, so that saving costs no more than the writes."""
        limit = self.limit_of(state)
        return state.unsaved >= times * min(max(LEAST_LOG, state.size), max(limit - state.size, limit // 8))

    def save_hint(self, state: State, shrinks: bool, is_uploading: bool) -> dict[str, Any]:
        """Return what the reply to a write says about checkpoints. See also ``vsync.replicas.compaction``."""
        hint: dict[str, Any] = {}
        if self.is_save_due(state) and not is_uploading and not self._store.trouble():
            hint["save"] = True
        if shrinks and (stored := state.size + state.unsaved) >= LEAST_REMOVAL:
            is_short = bool(self._store.trouble())
            # Not half of the sum: a state of constant size falls below that before each regular checkpoint.
            below = min(stored // 2, LOW_ROOM) if is_short else max(state.size, state.unsaved) // 2
            hint |= {"save_below": below, "is_short": is_short}
        return hint

    def check_pace(self, size: int) -> None:
        """Raise unless the nodes have memory for another message of this size."""
        times = 2 if size <= SMALL_BYTES else 1
        if self._log.unconfirmed_bytes >= times * UNCONFIRMED_BYTES:
            raise RequestFailed("wait", f"earlier writes are waiting for {self._store.obstacle()}")
        if self._log.sent_bytes >= times * SENT_BYTES:
            raise RequestFailed("wait", "earlier writes are waiting for the ring")

    def check_disks(self, makes_room: bool) -> None:
        """Raise unless a quorum of disks takes more data. ``makes_room``: it is a removal, or replaces a log."""
        if trouble := self._store.trouble(SHORT if makes_room else ""):
            self._store.ask()
            raise RequestFailed("no_space", f"nothing more can be stored because of {trouble}")

    def check_write(self, name: str, state: State, shrinks: bool, has_saved: bool) -> None:
        """Raise if the state or its owner has too much. ``shrinks``: the writes only remove something."""
        self.check_disks(shrinks)
        excess = "" if shrinks else self._excess(name, state, state.size, self.limit_of(state))
        # Removals get a longer log, because the checkpoint may fit only after them.
        if self.is_save_due(state, 3 if shrinks else 2) or (excess and state.unsaved and not has_saved):
            raise RequestFailed("save_first", "the state must be saved before its log can grow further")
        if excess:
            raise RequestFailed("quota", excess)

    def check_creation(self, uid: int) -> None:
        """Raise if this user has too many states."""
        if self._log.catalog.usage(uid)[0] >= (most := self._setting("user_states")):
            remedy = f"delete some with vsync states delete, or {_RAISE}user_states=NUMBER"
            raise RequestFailed("quota", f"user {uid} already has {most} states; {remedy}")

    def check_upload(self, name: str, state: State, size: int, is_first: bool) -> None:
        """A checkpoint is admitted even beyond the limits, because it lets the log go, but not without a bound."""
        size += state.uploaded
        self.check_disks(not is_first and size <= LOW_ROOM)
        limit = self.limit_of(state)
        is_bounded = size <= 4 * (limit + MB) and self._usage_with(state, size) <= 4 * (self._user_bytes + MB)
        if not is_first and (is_bounded or size <= state.size):
            return
        if excess := self._excess(name, state, size, size if is_first else limit):
            raise RequestFailed("quota", excess)

    def _usage_with(self, state: State, size: int) -> int:
        return self._log.catalog.usage(state.access.uid)[1] - state.size + size

    def _excess(self, name: str, state: State, size: int, limit: int) -> str:
        if size > limit:
            remedy = f"remove something from it, or {_RAISE}state_mb=MIB"
            return f"the state {name!r} has {size_text(size)}, and its limit is {size_text(limit)}; {remedy}"
        if self._usage_with(state, size) > self._user_bytes:
            remedy = f"delete some with vsync states delete, or {_RAISE}user_mb=MIB"
            return f"the states of user {state.access.uid} would exceed {size_text(self._user_bytes)}; {remedy}"
        return ""
