"""What messages about lockspaces do to the table (``dlm.table.lockspaces``)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Any

from dlm.table import bodies
from dlm.table.deferred_changes import DeferredChange
from dlm.table.effects import AskForLocks, Effects, KeptInTheWay, LockspaceEnded, LockspaceReply, TicketsInTheWay
from dlm.table.lockspace_options import Options
from dlm.table.lockspaces import Release, Space
from dlm.table.members import Membership
from dlm.table.names.directory import DirectoryEntry
from dlm.table.state import TableState
from dlm.table.turn_budget import ITEM_COST, Steps

VOID = "void"  #: the code of a reply: the members have changed, so the node has to ask again
KEPT = "space_kept"  #: the code of a reply: kept locks are in the way
TICKETS = "space_tickets"  #: the same if all of them have only a ticket, which their nodes withdraw (M26)
_PAGE = 64  #: names that are listed in one step


def on_create(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    name, session, ticket, how, uid, gid, permissions, value_limit, options = bodies.SpaceCreate(*body)
    space = Space(name, uid, gid, permissions, value_limit, table.applied, Options(*options))
    out.append(LockspaceReply(sender.node, session, ticket, name, table.spaces.create(space, how)))
    if table.spaces.get(name) is space:
        table.facts.space_changed(space, table.applied, is_new=True)
        table.spaces.note_change(space, table.applied)
        out.extend(table.failures.lockspace_created(space, table.applied, table.now))


def on_set(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    name, session, ticket, changes = bodies.read(bodies.SpaceSet, body)
    space = table.spaces.get(name)
    if space is not None and not space.options.changed(changes).keeps and table.waits.has_kept(space.prefix):
        code = KEPT if table.waits.has_keep_time(space.prefix) else TICKETS
        if code == TICKETS:
            out.append(TicketsInTheWay(name, is_release=False))
        out.append(LockspaceReply(sender.node, session, ticket, name, code))
        return
    if space is not None:
        if (options := space.options.changed(changes)) != space.options:
            if options.settles and not space.options.settles:
                space.watermark = table.highest_token
            table.spaces.set_options(space, options)
            table.facts.space_changed(space, table.applied)
            table.spaces.note_change(space, table.applied)
        freed = table.failures.relax(name, space.options.needs)
        out.extend([freed] if freed is not None else [])
    out.append(LockspaceReply(sender.node, session, ticket, name, "no_space" if space is None else ""))


def on_set_in_view(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    """Change options. With fencing, nodes that were absent when the table began count as failed."""
    if _is_in_view(table, sender, body, out):
        on_set(table, sender, body, out)
        if (space := table.spaces.get(bodies.read(bodies.SpaceSet, body).space)) is not None:
            out.extend(table.failures.lockspace_created(space, table.applied, table.now))


def on_release_in_view(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> Iterator[int]:
    """A job: the first step of a release that holds only while the members stay the same."""
    if _is_in_view(table, sender, body, out):
        yield from on_release(table, sender, body, out, in_view=True)


def _is_in_view(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> bool:
    """True if the message names the present view. Else it is void: the members may have changed since."""
    name, session, ticket, _, view_seq, view_rep = body
    if (view_seq, view_rep) != table.ring:
        out.append(LockspaceReply(sender.node, session, ticket, name, VOID))
    return (view_seq, view_rep) == table.ring


def _to_release(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> Space | None:
    """Return the lockspace that a release names, or refuse the release."""
    name, session, ticket, _ = bodies.read(bodies.SpaceRelease, body)
    space = table.spaces.get(name)
    if space is None or space.release is not None:
        out.append(LockspaceReply(sender.node, session, ticket, name, "no_space" if space is None else "closing"))
        return None
    return space


def on_forced_release(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> None:
    """A release with ``force`` asks nobody. But it drops no kept lock, whose holder may be anywhere (M9)."""
    name, session, ticket, _ = bodies.read(bodies.SpaceRelease, body)
    if (space := _to_release(table, sender, body, out)) is None:
        return
    if table.waits.has_kept(space.prefix):
        code = KEPT if table.waits.has_keep_time(space.prefix) else TICKETS
        if code == KEPT:
            out.append(KeptInTheWay(name))
        out.extend(
            [TicketsInTheWay(name, is_release=True), LockspaceReply(sender.node, session, ticket, name, code)]
        )
    else:
        _end(table, space, out)
        out.append(LockspaceReply(sender.node, session, ticket, name))


def on_release(
    table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects, in_view: bool = False
) -> Iterator[int]:
    """A job: the first step of a release without ``force``."""
    name, session, ticket, _ = bodies.read(bodies.SpaceRelease, body)
    if (space := _to_release(table, sender, body, out)) is None:
        return
    # The releasing node has looked at its own names before it sent this.
    yield from _bring_up_to_date(table, space)
    asked = tuple(sorted(table.spaces.masters.get(name, {}).keys() - {0, sender.node}))
    table.spaces.close(space, Release(sender.node, session, ticket, table.applied, asked, in_view))
    yield from _judge(table, space, out)
    if asked and space.release is not None:
        out.append(AskForLocks(name, table.applied, asked))


def on_answer(table: TableState, sender: Membership, body: tuple[Any, ...], out: Effects) -> Iterator[int]:
    """A job, the second step: a master says whether its private names have locks."""
    name, position, busy = bodies.SpaceAnswer(*body)
    space = table.spaces.get(name)
    if space is None or space.release is None or space.release.position != position:
        return
    asked = space.release.asked
    if sender.node not in asked:
        return
    space.release = space.release._replace(asked=tuple(node for node in asked if node != sender.node))
    yield from _judge(table, space, out, busy)


def nodes_gone(table: TableState, nodes: Iterable[int], out: Effects) -> Iterator[int]:
    """A job: these nodes are no longer members, so a release does not wait for their answers.

    It runs at every view and every goodbye. So no node that joins gets a table with a release ``in_view``.
    """
    if not table.spaces.closing:
        return
    dead = frozenset(nodes)
    for space in list(table.spaces):
        if (release := space.release) is not None and release.in_view:
            table.spaces.reopen(space)
            out.append(LockspaceReply(release.node, release.session, release.ticket, space.name, VOID))
        elif space.release is not None:
            asked = tuple(node for node in space.release.asked if node not in dead)
            space.release = space.release._replace(asked=asked)
            yield from _judge(table, space, out)


def _judge(table: TableState, space: Space, out: Effects, busy: bool = False) -> Iterator[int]:
    """Decide a release if possible: it fails at the first lock, and succeeds when all masters have answered."""
    release = space.release
    assert release is not None
    if not busy and (yield from _has_shared_locks(table, space)):
        yield from _bring_up_to_date(table, space)
        busy = yield from _has_shared_locks(table, space)
    if not busy and release.asked:
        return
    if busy:
        table.spaces.reopen(space)
    else:
        _end(table, space, out)
    out.append(
        LockspaceReply(release.node, release.session, release.ticket, space.name, "space_busy" if busy else "")
    )


class SpaceRemoved(DeferredChange):
    """A lockspace was released: its names are removed."""

    __slots__ = ("prefix",)

    def __init__(self, table: TableState, space: Space) -> None:
        super().__init__(table)
        self.prefix = space.prefix

    def alter(self, key: bytes, entry: DirectoryEntry) -> bool:
        """See ``DeferredChange``."""
        return not key.startswith(self.prefix)


def _end(table: TableState, space: Space, out: Effects) -> None:
    """Remove the lockspace with all that is in it. If a master's locks arrive later, they find no name.

    Names without locks are removed at once, because their list is part of the replicated state. Only a forced
    release finds names in which somebody waits: see ``remove_contended``.
    """
    table.deferred.append(SpaceRemoved(table, space))
    for key in list(table.vacant):
        if key.startswith(space.prefix):
            table.find(key)
    table.spaces.remove(space)
    table.facts.space_removed(space, table.applied)
    table.failures.relax(space.name, 0)
    out.append(LockspaceEnded(space.name))


def remove_contended(table: TableState, name: str) -> Iterator[int]:
    """A job: remove the names of a released lockspace in which somebody waits.

    It must be done before the next event, as deadlock detection would still see them.
    """
    prefix, found = Space(name).prefix, []
    for resource in table.waits.contended():
        if resource.name.startswith(prefix):
            found.append((resource.name, len(resource.locks)))
        yield 1
    found.reverse()
    while found:
        key, locks = found.pop()
        cost = locks * ITEM_COST if key in table.names else 1
        table.find(key)
        yield cost


def _has_shared_locks(table: TableState, space: Space) -> Steps[bool]:
    """True if a name is in handover, or is shared and has locks. Deferred changes can only make that false."""
    vacant = sum(key.startswith(space.prefix) for key in table.vacant)
    shared = table.spaces.masters.get(space.name, {}).get(0, 0)
    yield len(table.vacant)
    if shared > vacant:
        return True
    for key in table.handovers:
        if key.startswith(space.prefix):
            return True
        yield 1
    return False


def _bring_up_to_date(table: TableState, space: Space) -> Iterator[int]:
    """Make the deferred changes to the names of a lockspace, so that all members count the same.

    There seldom are any: a node asks for a release only when it has made its own.
    """
    if all(change.on_demand for change in table.deferred):
        return
    key = b""
    while page := table.keys.page(space.prefix, key, _PAGE):
        for key in page:
            entry = table.names[key]
            if entry.change_number != table.change_number:
                yield ITEM_COST * (1 if entry.resource is None else 1 + len(entry.resource.locks))
                table.bring_up_to_date(key, entry)
        yield len(page)
