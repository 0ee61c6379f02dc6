"""What messages about several locks at once do to the table (``dlm.table.multilock``)."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from dlm.table import bodies, multilock
from dlm.table.deadlocks import breaking as deadlock
from dlm.table.effects import Effects
from dlm.table.grants.lock import Effect, EffectKind, Lock
from dlm.table.grants.resource import Resource
from dlm.table.members import Membership
from dlm.table.messages import Kind, Op
from dlm.table.names.directory import DirectoryEntry, Placement

if TYPE_CHECKING:
    from dlm.table.table import Table


def on_lock_all(table: Table, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    """Make all names private to the sender, or all shared: nobody can decide about queues that only others see."""
    session, h, asked, pid, program, xid, owner = bodies.LockAll(*body)
    batch = tuple(key for key, _, _ in asked)
    code = next(filter(None, map(table.spaces.refuses, batch)), "")
    if code:
        out.extend(Effect(EffectKind.REFUSED, (sender.node, session, h + i), code) for i in range(len(batch)))
        return
    known = [entry for entry in map(table.find, batch) if entry is not None]
    own = all(entry.placement is Placement.PRIVATE and entry.owner == sender.node for entry in known)
    entering: list[multilock.Part] = []
    for index, (key, mode, flags) in enumerate(asked):
        request = session, h + index, mode, flags, None, pid, program, xid, owner, batch
        op = Op(Kind.LOCK, sender.node, sender.ring, *request)
        entry = _prepare(table, key, sender.node, own, out)
        if entry.placement is Placement.HANDOVER:
            entry.postpone(op)
        elif entry.resource is not None:
            entering.append((entry.resource, Lock.asked_for(op, table.now)))
    deadlock.enter_multilock(table, entering, out)
    for resource, _ in entering:
        table.after_operation(resource.name, sender.node)


def _prepare(table: Table, key: bytes, node: int, own: bool, out: Effects) -> DirectoryEntry:
    """Make a name private or shared, as the multi-lock needs it."""
    entry = table.find(key)
    if entry is None:
        if own:
            return table.make_private(key, node)
        entry = table.add(key, Placement.SHARED, 0)
        table.make_shared(key, entry, Resource(table.context, key))
    elif entry.placement is Placement.PRIVATE:
        if own:
            table.reserve_fences(entry)
        else:
            table.begin_handover(key, entry, out)
    return entry


def on_unlock_all(table: Table, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    session, locks = bodies.UnlockAll(*body)
    for key, h, flags, value in locks:
        table.operate(key, Op(Kind.UNLOCK, sender.node, sender.ring, session, h, 0, flags, value), out)


def on_cancel_all(table: Table, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    session, flags, locks = bodies.CancelAll(*body)
    for key, h in locks:
        table.operate(key, Op(Kind.CANCEL, sender.node, sender.ring, session, h, 0, flags, None), out)
