"""ARRIVE, the request of a barrier's party (``dlm.table.grants.barriers``), and how it is hidden from 0.6.0.

A node of that release ignores the message, and would grant a waiting party like any request for NL.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TYPE_CHECKING, Any

from dlm.protocol.modes import NL, NOQUEUE, PARTY
from dlm.protocol.passage import VIEW_CHANGED
from dlm.protocol.permits import FORMER_RECIPE
from dlm.table import bodies, multilock
from dlm.table.effects import Effects
from dlm.table.grants import barriers
from dlm.table.grants.lock import Effect, EffectKind
from dlm.table.grants.resource import Resource
from dlm.table.members import Membership
from dlm.table.messages import LOCK, Op
from dlm.table.names.directory import PRIVATE, SHARED
from dlm.table.turn_budget import ITEM_COST

if TYPE_CHECKING:
    from dlm.table.table import Table


def on_arrive(table: Table, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    """The message is void in another view than it names, because that may have members that ignore it.

    Parties wait only in shared names, where all members can find and dismiss them.
    """
    key, session, h, is_try, value, pid, program, owner, *view = bodies.Arrive(*body)
    if tuple(view) != table.ring:
        out.append(Effect(EffectKind.REFUSED, (sender.node, session, h), VIEW_CHANGED))
        return
    entry = table.find(key)
    if entry is None and not table.spaces.refuses(key):
        table.add(key, SHARED, 0).resource = Resource(table.context, key)
    elif entry is not None and entry.placement is PRIVATE:
        table.begin_handover(key, entry, out)
    flags = barriers.FLAGS | (NOQUEUE if is_try else 0)
    table.operate(
        key, Op(LOCK, sender.node, sender.ring, session, h, NL, flags, value, pid, program, 0, owner), out
    )


def dismiss_all(table: Table, out: Effects) -> Generator[int, None, bool]:
    """Steps of a job: dismiss every waiting party. Return True if there was one; then the event must be ended."""
    keys = set()
    for requests in table.waits.queued.values():
        keys |= {resource.name for lock, resource in requests.items() if lock.flags & PARTY}
        yield len(requests)
    for key in table.handovers:
        if any(map(_is_party, table.names[key].postponed)):
            keys.add(key)
        yield 1
    for key in sorted(keys):
        if (entry := table.find(key)) is None:
            continue
        for op in filter(_is_party, entry.postponed):
            out.append(Effect(EffectKind.REFUSED, (op.node, op.session, op.h), FORMER_RECIPE))
        entry.postponed = [op for op in entry.postponed if not _is_party(op)]
        if entry.resource is not None:
            yield ITEM_COST * len(entry.resource.waiting)
            barriers.dismiss(entry.resource, out)
            yield from multilock.settling(table, key, out)
            table.changed_names[key] = None
    return bool(keys)


def _is_party(op: Op) -> bool:
    return op.kind == LOCK and bool(op.flags & PARTY)
