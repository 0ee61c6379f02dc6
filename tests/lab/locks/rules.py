"""The rules of locks. They use true time and what the clients believe, not the lock manager's own account.

GRANT-Q2  No two incompatible handles are valid at the same instant of true time.
UNBROKEN  No handle is valid after an incompatible grant, even if that lock was released long ago. Nor does its
          release report success then.
FENCE-K14 Fences of incompatible grants of a name rise in true time, and none is given twice.
LEASE     A cached lock is used again only within the lease under which it was granted.
ANSWER    Every request has exactly one reply; after the end of all faults it arrives.
VALUE     A value that a client reads as valid was written by an earlier holder, and no later write is lost.
MULTI     A multi-lock is granted as a whole, with one reply; no table has a part of it as held.
DEADLINE  A node that has stored its next deadline is still quiet, and nothing is due before that time.
QUEUE     A view change keeps the order of the waiting requests: none is lost, none overtakes. Those that can be
          granted now are granted by the view itself, without a message.
CHAIN-K8  A primary view continues the state of the last primary view before it, from memory or from a file, or
          begins with an empty one. It may skip views whose table has started empty and has confirmed nothing.
LOSS, FREEZE: see ``loss_rules``. FAILURE: see ``failure_rules``.
TABLE     Members with a complete table have equal tables at equal positions, and each table's invariants hold.
"""

from __future__ import annotations

from bisect import bisect_right, insort
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Protocol

import msgpack

from dlm.protocol.modes import COMPATIBLE, MODES, NAMES, NONE, NOORDER, NOQUEUE, PW
from dlm.table import bodies, multilock
from dlm.table.copies.backlog import HeldBack, Installed
from dlm.table.copies.provisional import PROVISIONAL_ASIDE
from dlm.table.deadlocks import breaking as deadlock
from dlm.table.grants.lock import PIN, Key, Lock, LockEffects, State, Step
from dlm.table.grants.permits import ANCHOR
from dlm.table.grants.resource import Resource
from dlm.table.messages import Kind, key_of
from dlm.table.multilock import keys_of
from dlm.table.names.packing import contents
from dlm.table.state import TableState
from dlm.types.recipe_names import gate_of
from tests.lab.locks.linear import fence_text
from tests.lab.locks.simulated_clients import Handle, Operation, split_name
from tests.lab.locks.table_watch import Entered
from vsync.testing.evs_views import Violation
from vsync.types.views import RingId, View

if TYPE_CHECKING:
    from dlm.node.service import DlmService
    from dlm.table.table import Table
    from tests.lab.ring.simulator.host import SimNode


class Believed(Protocol):
    """A lock as its client sees it: the handle of a simulated client, or that of a program."""

    name: bytes
    fence: int

    @property
    def lock(self) -> tuple[int, int]:
        """The session and the number of its lock. All uses of a cached lock have the same."""

    @property
    def node(self) -> int:
        """The node of its session."""

    @property
    def mode(self) -> int:
        """The mode that the client relies on now."""

    @property
    def granted(self) -> int:
        """The mode of the last grant."""

    @property
    def over(self) -> bool:
        """True if it can never be valid again."""

    def valid(self) -> bool:
        """True if the client may rely on the lock now."""


class HolderRules:
    """GRANT-Q2 and UNBROKEN. Checked whenever a handle becomes valid: at a grant, a renewal or a move."""

    def __init__(self) -> None:
        self._believed: dict[bytes, list[Believed]] = {}
        #: By name and mode: the highest fence that a client has read. Unlike a table, this has secret grants too.
        self._latest: dict[bytes, dict[int, int]] = {}

    def granted(self, handle: Believed) -> None:
        """A client has read that it holds ``handle.mode``. Raises ``Violation``."""
        others = self._believed.setdefault(handle.name, [])
        others[:] = [other for other in others if not other.over]
        if handle not in others:
            others.append(handle)
        self._check_exclusion(handle)

    def relied_on(self) -> list[Believed]:
        """Return the valid handles of all clients, also of those whose daemon has ended."""
        return [handle for believed in self._believed.values() for handle in believed if handle.valid()]

    def switched_off(self, node: SimNode) -> None:
        """A host was switched off, with all clients on it."""
        for handle in (each for believed in self._believed.values() for each in believed):
            if isinstance(handle, Handle) and handle.client.node is node:
                handle.over = True

    def check(self, handle: Believed) -> None:
        """Check that a handle is not valid beside or after an incompatible one. Raises ``Violation``."""
        self._check_exclusion(handle)
        if (rival := self.rival_of(handle)) and handle.valid():
            text = f"{handle} holds {NAMES[handle.mode]} with fence {fence_text(handle.fence)} again, after {rival}"
            raise Violation("UNBROKEN", f"{handle.name!r}: {text}")

    def rival_of(self, handle: Believed) -> str:
        """Describe an incompatible grant that has followed that of this handle, if there was one."""
        for mode, fence in self._latest.get(handle.name, {}).items():
            if fence > handle.fence > 0 and not COMPATIBLE[mode][handle.mode]:
                return f"{NAMES[mode]} with fence {fence_text(fence)}"
        return ""

    def _check_exclusion(self, handle: Believed) -> None:
        if handle.fence and handle.mode != NONE:
            latest = self._latest.setdefault(handle.name, {})
            latest[handle.mode] = max(latest.get(handle.mode, 0), handle.fence)
        for other in self._believed.get(handle.name, ()):
            if other is not handle and not COMPATIBLE[other.mode][handle.mode] and other.valid() and handle.valid():
                held = [f"{x} holds {NAMES[x.mode]} with fence {fence_text(x.fence)}" for x in (handle, other)]
                raise Violation("GRANT-Q2", f"{handle.name!r}: {' while '.join(held)}")


class FenceRules:
    """FENCE-K14. Grants whose reply was read too late to be valid do not count."""

    def __init__(self) -> None:
        self._highest: dict[bytes, list[int]] = {}  # per mode
        self._given: dict[bytes, dict[int, Believed]] = {}
        self._blocks: dict[bytes, list[tuple[range, Believed]]] = {}

    def reserved(self, handle: Believed, count: int) -> None:
        """A cached lock has got so many fences for its uses. No other lock may get one of them."""
        self._blocks.setdefault(handle.name, []).append((range(handle.fence, handle.fence + count), handle))

    def granted(self, handle: Believed) -> None:
        """A client has read a grant with its mode and fence. Raises ``Violation``."""
        given = self._given.setdefault(handle.name, {})
        first = given.setdefault(handle.fence, handle)
        for block, owner in self._blocks.get(handle.name, ()):
            first = owner if handle.fence in block and owner.lock != handle.lock else first
        if first is not handle:
            text = f"fence {fence_text(handle.fence)} for {handle} was given to {first}"
            raise Violation("FENCE-K14", f"{handle.name!r}: {text}")
        if not handle.valid():
            return
        highest = self._highest.setdefault(handle.name, [0] * len(MODES))
        for mode in MODES:
            if not COMPATIBLE[mode][handle.mode] and highest[mode] > handle.fence:
                text = f"{handle} is granted {NAMES[handle.mode]} with fence {fence_text(handle.fence)}"
                after = f"after {NAMES[mode]} with {fence_text(highest[mode])}"
                raise Violation("FENCE-K14", f"{handle.name!r}: {text}, {after}")
        highest[handle.mode] = max(highest[handle.mode], handle.fence)


class ValueRules:
    """VALUE. Holders of PW and EX write their own fence, so a value names its writer. A new value is empty."""

    def __init__(self) -> None:
        self._asked: dict[bytes, set[int]] = {}  # fences that may have been written
        self._written: dict[bytes, list[tuple[int, int]]] = {}  # (fence, mode)

    def asks(self, handle: Believed) -> None:
        """A request was sent that may write the holder's fence to the value block."""
        if handle.granted >= PW:
            self._asked.setdefault(handle.name, set()).add(handle.fence)

    def writes(self, handle: Believed) -> None:
        """The request has succeeded: from now on the value is there, or the block is marked as not valid."""
        self.asks(handle)
        if handle.granted >= PW:
            self._written.setdefault(handle.name, []).append((handle.fence, handle.granted))

    def reads(self, handle: Believed, value: bytes) -> None:
        """A client has read this value as valid, with a new grant. Raises ``Violation``."""
        if not value:
            return
        written = int.from_bytes(value, "big")
        who = f"{handle.name!r}: {handle} with fence {fence_text(handle.fence)}"
        text = f"{who} reads what {fence_text(written)} wrote"
        if written >= handle.fence or written not in self._asked.get(handle.name, ()):
            raise Violation("VALUE", text)
        for fence, mode in self._written.get(handle.name, []):
            if written < fence < handle.fence and not COMPATIBLE[mode][handle.granted]:
                lost = f"what {fence_text(fence)} wrote after that is lost although the block is valid"
                raise Violation("VALUE", f"{text}, and {lost}")


Place = tuple[list[Key], list[Key]]  #: the queues of one name: conversions and new requests


def watch_queues(node: int, locker: DlmService) -> None:
    """QUEUE: compare the queues of this lock manager before and after each view change."""
    inner = locker.inputs.enter

    def enter(installed: Installed) -> None:
        table, view = locker.table, installed.view
        before = _places(table)
        free = _with_flags(table, NOORDER | NOQUEUE) | _asked(installed.held) if before else set()
        lives = {each: member.ring for each, member in table.members.items()}
        backlog = locker.replica.backlog

        def check() -> None:
            del backlog._continue
            if before and view.primary and locker.table is table:
                going_on = {each for each, member in table.members.items() if lives.get(each) == member.ring}
                _check_queues(node, before, free, going_on, table)

        with _refusals(free):
            inner(installed)
        vars(backlog)["_continue"] = _refusals(free)(backlog._continue)  # the view may take more turns
        backlog.then(check)

    locker.inputs.enter = enter  # type: ignore[method-assign]


def _check_queues(node: int, before: dict[bytes, Place], free: set[Key], going_on: set[int], table: Table) -> None:
    """Compare the queues. Raises ``Violation``.

    ``free`` may have moved: requests with NOORDER or NOQUEUE, those about which messages were delivered with
    the view, and those that were refused because of a deadlock. ``going_on``: the nodes whose locks stay.
    """
    for name, queues in before.items():
        resource = contents_of(table, name)
        if resource is None or (name[0] and table.deferred):
            continue  # the only node that knew this name has gone, or its lockspace may have been released
        moved = free | _permit_holders(table, name) if ANCHOR in resource.locks else free
        for queue in queues:
            left = [key for key in queue if key[0] in going_on and key not in moved]
            lost = [key for key in left if key not in resource.locks]
            waits = [key for key in left if key not in lost and resource.locks[key].state is not State.GRANTED]
            granted = [key for key in left if key not in lost and key not in waits]
            now = [lock.key for lock in (*resource.converting, *resource.waiting) if lock.key in waits]
            if lost:
                raise Violation("QUEUE", f"node {node}: {lost[0]} has lost its place for {name!r} by a view")
            if now != waits:
                raise Violation("QUEUE", f"node {node}: order for {name!r} {waits}, {now} after a view")
            if waits and any(left.index(key) > left.index(waits[0]) for key in granted):
                raise Violation("QUEUE", f"node {node}: {waits[0]} was overtaken on {name!r} by a view")
    try:
        table.invariants()  # one of them: no request waits that can be granted
    except AssertionError as error:
        raise Violation("QUEUE", f"node {node}: after a view {error}") from error


def check_deadline(node: int, locker: DlmService) -> None:
    """Raise ``Violation`` if the stored deadline of a lock manager would make it miss something (DEADLINE)."""
    stored = locker.schedule.quiet_until
    if not stored:
        return
    due, is_quiet = locker.schedule.compute()
    if stored > max(due, locker.replica.now):
        raise Violation("DEADLINE", f"node {node} sleeps until {stored}, but has work at {due}")
    if not is_quiet:
        raise Violation("DEADLINE", f"node {node} has stored a deadline, but is not quiet")


def contents_of(table: Table, key: bytes) -> Resource | None:
    """Return the locks of a name, if this table has them."""
    entry = table.names.get(key)
    return contents(key, entry) if entry is not None else None


def _places(table: Table) -> dict[bytes, Place]:
    queued = {key: entry.resource for key, entry in table.names.items() if entry.resource and entry.resource.queued}
    return {key: ([x.key for x in one.converting], [x.key for x in one.waiting]) for key, one in queued.items()}


def _with_flags(table: Table, flags: int) -> set[Key]:
    resources = [entry.resource for entry in table.names.values() if entry.resource is not None]
    locks = [lock for one in resources for lock in one.locks.values()]
    # A NOQUEUE request waits only for a handover, or for clients that may have cached the lock.
    return {lock.key for lock in locks if lock.flags & flags}


def _permit_holders(table: Table, gate: bytes) -> set[Key]:
    """A request that waits at a gate is granted at another name. ``semaphores/`` judges the order of those."""
    permits = (contents_of(table, key) for key in table.names if gate_of(key) == gate)
    return {key for permit in permits if permit is not None for key in permit.locks}


@contextmanager
def _refusals(refused: set[Key]) -> Iterator[None]:
    """Collect the requests that are refused inside the block to break deadlocks."""
    inner = multilock.refuse_request

    def refuse(
        table: TableState, resource: Resource, lock: Lock, cycle: tuple[Step, ...], out: LockEffects
    ) -> None:
        refused.update(key for _, key in keys_of(resource.name, lock)) if lock.multilock else refused.add(lock.key)
        inner(table, resource, lock, cycle, out)

    deadlock.refuse_request = refuse  # type: ignore[attr-defined]
    try:
        yield
    finally:
        deadlock.refuse_request = inner  # type: ignore[attr-defined]


_ON_SEVERAL: dict[int, type[bodies.End | bodies.UnlockAll | bodies.CancelAll]] = {
    Kind.END: bodies.End, Kind.UNLOCK_ALL: bodies.UnlockAll, Kind.CANCEL_ALL: bodies.CancelAll,
}  # fmt: skip


def _asked(held: HeldBack) -> set[Key]:
    """Return the locks that are named in the messages which were held back until the view."""
    found: set[Key] = set()
    for _, origin, message in held:
        if message.kind <= Kind.CANCEL or message.kind == Kind.IN_USE:
            operation = bodies.Operation(*message.body)
            found.add((origin.node, operation.session, operation.h))
        elif message.kind in _ON_SEVERAL:
            several = _ON_SEVERAL[message.kind](*message.body)
            found |= {(origin.node, several.session, h) for _, h, *_ in several.locks}
    return found


def check_multilocks(node: int, service: DlmService, operations: Iterable[Operation]) -> None:
    """MULTI: check that the table has no multi-lock without a reply that is held in part. Raises ``Violation``."""
    for operation in operations:
        states: set[str] = set()
        left = operation.given_up or operation.handle.client.purged or b"/" in operation.handle.name
        left = left or any(handle.over for handle in operation.together)
        for handle in operation.together:
            resource = contents_of(service.table, key_of(*split_name(handle.name)))
            if resource is not None:
                client = handle.client
                lock = resource.locks.get((client.node.id, client.session, handle.h))
                states.add("waits" if lock and lock.multilock else "held" if lock else "missing")
        if states == {"held", "waits"} or (states == {"held", "missing"} and not left):
            text = f"the multi-lock of {operation.handle} is held in part: {sorted(states)}"
            raise Violation("MULTI", f"node {node}: {text}")


class ChainRules:
    """CHAIN-K8: no old state continues after a newer primary view."""

    def __init__(self) -> None:
        self._went_on_with: dict[RingId, RingId] = {}  # by primary view: where its state comes from, if it has one
        self._views: list[RingId] = []
        self._skippable: set[RingId] = set()  # their members may yield, and nothing shows yet that they must not

    def in_force(self, view: View) -> None:
        """A node has installed this primary view. Raises ``Violation``."""
        insort(self._views, view.id)
        if all(PROVISIONAL_ASIDE in entry.announcements for entry in view.entries.values()) and view.entries:
            self._skippable.add(view.id)
        self._check()

    def confirmed(self, view: RingId) -> None:
        """A client has got a lock, or has changed a lockspace, in this view. Raises ``Violation``."""
        if view in self._skippable:
            self._skippable.remove(view)
            self._check()

    def entered(self, seen: Entered) -> None:
        """A node has shown with which state it goes on. Raises ``Violation``."""
        if (state := seen.kept or seen.restored) is not None:
            self._went_on_with[seen.view] = min(state, self._went_on_with.get(seen.view, state))
            if state not in self._skippable:
                self._skippable.discard(seen.view)
            self._check()

    def _check(self) -> None:
        for later, state in self._went_on_with.items():
            between = self._views[bisect_right(self._views, state) : bisect_right(self._views, later)]
            skipped = [view for view in between[:-1] if view not in self._skippable]
            if skipped and later == between[-1]:
                text = f"goes on with the state of {state}, after {skipped[0]}"
                raise Violation("CHAIN-K8", f"primary view {later} {text}")


def _check_facts(node: int, table: Table) -> None:
    """The rows for the disks are exactly the lockspaces and the pinned values."""
    known = {key: each for key in table.names if (each := contents_of(table, key)) and PIN in each.locks}
    wanted = {key: [each.locks[PIN].requester.owner, each.value] for key, each in known.items()}
    for space in table.spaces:
        wanted[space.name.encode()] = [space.uid, space.gid, space.permissions, space.value_limit, [*space.options]]
    if (rows := {key: msgpack.unpackb(row) for key, row in table.facts.rows.items()}) != wanted:
        odd = {key: (rows.get(key), wanted.get(key)) for key in rows | wanted if rows.get(key) != wanted.get(key)}
        raise Violation("TABLE", f"node {node}: these rows of facts differ from the table: {odd}")


class TableRules:
    """TABLE: all copies are equal."""

    def __init__(self) -> None:
        self._digests: dict[tuple[RingId, int], tuple[int, str]] = {}
        self._last: dict[int, tuple[RingId, int]] = {}
        self.damaged = False  #: a fault has changed a table on purpose

    def check(self, node: int, service: DlmService) -> None:
        """Compare this node's table with the others at the same position, if it has changed its position."""
        if not service.replica.complete or service.table.deferred:
            return  # a digest would make the deferred changes, and so hide the faults of a table that lacks them
        table = service.table
        place = (table.ring, table.applied)
        if self._last.get(node) == place or self.damaged:
            return
        self._last[node] = place
        digest = table.digest()
        other, expected = self._digests.setdefault(place, (node, digest))
        if digest != expected:
            text = f"have different tables at position {place[0]}:{place[1]}"
            raise Violation("TABLE", f"nodes {node} and {other} {text}")

    def invariants(self, node: int, service: DlmService) -> None:
        """Check the invariants of one table. Raises ``Violation``."""
        try:
            service.table.invariants()
        except AssertionError as error:
            raise Violation("TABLE", f"node {node}: {error}") from error
        if service.replica.complete and not service.table.deferred and not self.damaged:
            _check_facts(node, service.table)

    def forget(self, node: int) -> None:
        """The process of this node has ended."""
        self._last.pop(node, None)
