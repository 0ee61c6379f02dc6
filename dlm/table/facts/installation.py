"""INSTALL: an operator writes rows of facts into the table, for example from a backup.

Each row is installed or refused by itself. One that the table already has changes nothing, and is never refused.

Invariant: no value changes while its name has another lock than the pin. Even the holder of an NL lock may have
read the value, and would continue with it.

Quotas do not apply to pins, because a recovery must bring back all that a user had.
"""

from __future__ import annotations

from typing import Any

from dlm.protocol import fact_rows
from dlm.protocol.fact_rows import BUSY, CHANGED, CLOSING, KEPT, NO_SPACE, TOO_LONG, UNCERTAIN, PinRow, SpaceRow
from dlm.protocol.modes import VALBLK
from dlm.table import bodies, lockspace_messages
from dlm.table.effects import Effects, FactsInstalled, LockspaceReply, OwnershipChanged
from dlm.table.grants.lock import PIN
from dlm.table.grants.pins import set_pin
from dlm.table.grants.resource import Resource
from dlm.table.lockspaces import CREATE
from dlm.table.members import Membership
from dlm.table.messages import split_key
from dlm.table.names.directory import PRIVATE, SHARED
from dlm.table.state import TableState


def on_install(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    """The message is void in another view than it names, because that may have members that do not know it."""
    install = bodies.Install(*body)
    if (install.view_seq, install.view_rep) != table.ring:
        out.append(FactsInstalled(sender.node, install.ticket, None))
        return
    refused = {}
    for number, (key, data) in enumerate(install.rows):
        row = fact_rows.read(key, data)
        stored = None if row is None else fact_rows.packed(row)
        if table.facts.rows.get(key) == stored:
            continue
        if install.is_repeat and not table.facts.doubt:
            code = UNCERTAIN  # programs may have changed it since the first attempt, and must not lose that
        elif install.expected and fact_rows.digest(table.facts.rows.get(key)) not in install.expected[number:][:1]:
            code = CHANGED  # the sender has not seen or saved this row
        elif isinstance(row, SpaceRow):
            code = _put_space(table, sender, key.decode(), row, out)
        else:
            code = _put_pin(table, key, row, out)
        if code:
            refused[key] = code
        else:
            table.history.rolling.add((key, stored))
    out.append(FactsInstalled(sender.node, install.ticket, refused))


def _put_pin(table: TableState, key: bytes, row: PinRow | None, out: Effects) -> str:
    """Return why nothing was done. Only the master knows the locks of a private name, so that is handed over."""
    space = table.spaces.get(split_key(key)[0])
    if space is None:
        return NO_SPACE
    if space.release is not None:
        return CLOSING
    if row is not None and len(row.value) > space.value_limit:
        return TOO_LONG
    if (entry := table.find(key)) is None:
        entry = table.add(key, SHARED, 0)
        entry.resource = Resource(table.context, key)
    if entry.placement is PRIVATE:
        table.begin_handover(key, entry, out)
    resource = entry.resource
    if resource is None or any(who != PIN for who in resource.locks):
        return BUSY
    set_pin(resource, False, 0, table.now)
    if row is None:
        table.facts.name_changed(resource, table.applied)
    else:
        set_pin(resource, True, row.account, table.now)
        resource.value, resource.valid = row.value, True
        table.vacant.pop(key, None)  # immediately, or a name that this message unpins could displace it
    table.history.wrote(resource, VALBLK)
    table.changed_names[key] = None
    return ""


def _put_space(table: TableState, sender: Membership, name: str, row: SpaceRow, out: Effects) -> str:
    """Return why nothing was done. The rules for a creation and for a change of options apply."""
    space = table.spaces.get(name)
    if space is not None and space.release is not None:
        return CLOSING
    effects: Effects = []
    if space is None:
        lockspace_messages.on_create(table, sender, bodies.SpaceCreate(name, 0, 0, CREATE, *row), effects)
    elif space.options != row.options:
        lockspace_messages.on_set_in_view(table, sender, (name, 0, 0, row.options, *table.ring), effects)
    out.extend(each for each in effects if not isinstance(each, LockspaceReply))
    if code := next((each.code for each in effects if isinstance(each, LockspaceReply)), ""):
        return KEPT if code in (lockspace_messages.KEPT, lockspace_messages.TICKETS) else code
    if space is not None and (space.uid, space.gid, space.permissions, space.value_limit) != row[:-1]:
        space.uid, space.gid, space.permissions, space.value_limit = row[:-1]
        table.facts.space_changed(space, table.applied)
        out.append(OwnershipChanged(name))
    return ""
