"""Requests about lockspaces: make, open, close, release, list.

``space_create`` and ``space_open`` reply with the lockspace, which is open for the session from then on.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from dlm.node import facts
from dlm.node.locks.orphan_permissions import administers
from dlm.node.node import LockNode
from dlm.protocol import arguments
from dlm.table import lockspace_options as options
from dlm.table.facts import LEAST_BYTES
from dlm.table.failures import EVERYWHERE
from dlm.table.lockspaces import CREATE, EXCLUSIVE, OPEN
from dlm.table.messages import prefix_of

Args = Mapping[str, Any]

#: Its options would block the locks of all lockspaces. A change or a release would end their wait for fencing.
LIKE_ALL = f"in failure records {EVERYWHERE!r} stands for all lockspaces, so a lockspace of that name "
NO_OPTIONS = LIKE_ALL + "cannot have options: choose another name"


def _create(service: LockNode, session: int, rid: int, args: Args) -> None:
    """A new lockspace; without ``exclusive`` an existing one will do, as it is."""
    name, how = arguments.space(args), EXCLUSIVE if args.get("exclusive") else CREATE
    wanted = service.configured.options(name, service.host.config.answer).changed(options.given(args))
    if name == EVERYWHERE and wanted.needs:
        raise arguments.BadArgument(NO_OPTIONS)
    made = arguments.permissions(args), arguments.value_limit(args), wanted
    replica, who = service.replica, service.sessions[session].who
    is_new = replica.open and service.table.spaces.get(name) is None and name not in service.configured.owners
    if is_new and not facts.room(replica, who, LEAST_BYTES):
        raise facts.quota_refusal(replica, who.uid, LEAST_BYTES)
    service.lockspaces.open(session, rid, name, how, made, arguments.fails(args))


def _open(service: LockNode, session: int, rid: int, args: Args) -> None:
    service.lockspaces.open(session, rid, arguments.space(args), OPEN, fails=arguments.fails(args))


def _set(service: LockNode, session: int, rid: int, args: Args) -> None:
    """Other options from now on; those that are not named stay as they are."""
    if arguments.space(args) == EVERYWHERE:
        raise arguments.BadArgument(NO_OPTIONS)
    service.lockspaces.set_options(session, rid, arguments.space(args), options.given(args))


def _close(service: LockNode, session: int, rid: int, args: Args) -> None:
    name, backlog = arguments.space(args), service.replica.backlog
    if service.sessions[session].kept or service.sessions[session].tickets:
        backlog.start(service.kept.release(session, prefix_of(name)))
    backlog.then(partial(service.lockspaces.close, session, rid, name))
    backlog.then(partial(service.watches.review_session, session))


def _release(service: LockNode, session: int, rid: int, args: Args) -> None:
    force = arguments.number(args, "force", 0, 0)
    if force > 2:
        raise arguments.BadArgument("force must be 0, 1 (ignore other nodes' locks) or 2 (ignore all locks)")
    if arguments.space(args) == EVERYWHERE and not administers(service.replica, service.sessions[session].who):
        raise arguments.BadArgument(LIKE_ALL + "can be released only by an operator", code="permission")
    service.lockspaces.release(session, rid, arguments.space(args), force)


def _ls(service: LockNode, session: int, rid: int, args: Args) -> None:
    """All lockspaces, as this node knows them, with the number of names that have locks or have just had some."""
    table = service.table
    names = {**table.spaces.names, "default": len(table.names) - table.spaces.names.total()}
    rows = [{**space.row(), "names": names.get(space.name, 0)} for space in table.spaces]
    service.host.reply(session, rid, rows)


VERBS: dict[str, Callable[[LockNode, int, int, Args], None]] = {
    "space_create": _create,
    "space_open": _open,
    "space_close": _close,
    "space_release": _release,
    "space_set": _set,
    "space_ls": _ls,
}
