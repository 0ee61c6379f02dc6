"""``dlm break NAME``: take a lock away from a holder that is stuck."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from contextlib import closing

import click

import dlm
from dlm.cli.node_names import node_names
from dlm.cli.output import in_space, json_option, owner_of, print_json, suspended_locks
from dlm.cli.recipe_state import role
from dlm.recipes.by_name import AMBIGUOUS, Named, everything_named, subject, with_fence
from dlm.types.names import name_bytes
from vsync.flows.flow import run
from vsync.helpers.habits import url_option
from vsync.helpers.text import break_command
from vsync.helpers.text_table import say

REFUSED = re.compile(r"( (?:of|via) node )(\d{1,10})(?=: )")  #: the library knows only ids


@click.command("break")
@click.argument("name")
@in_space
@click.option(
    "--fence",
    type=click.IntRange(1, (1 << 63) - 1),
    metavar="N",
    help="Break only the lock of the holder with this fencing token.",
)
@json_option
@url_option
def break_lock(url: str | None, name: str, space_name: str, fence: int | None, as_json: bool) -> int:
    """Take the lock NAME away from its holders on all hosts.

    The holders are notified, and keep their other locks. A holder that does not respond delays the break by one
    lease period, plus the keep time if it has a kept lock. A parked lock cannot be broken, so the command waits
    until it is resumed or expires.

    Breaking a lock does not stop the holder's process. If your storage does not check fencing tokens, kill the
    process instead.

    An election loses its leader, and a semaphore the holders of all its permits. A job or a counter keeps its
    stored value. If several things called NAME have holders, nothing is broken unless --fence selects one.

    A registry loses all registrations, and shards lose all workers and owners. With --fence, the token of a shard
    selects that shard, and the token of a worker selects the worker with all its shards. A program that is still
    running registers again, and gets its share of the shards again.

    Users can break their own locks and any lock in a lockspace that they own. Root can break any lock. The log and
    "dlm history" record who broke the lock. The exit code is 1 if no lock was broken.
    """
    with closing(dlm.connect(url, space=space_name, create=False, name="dlm")) as locks:
        nodes = node_names(locks._latest_session.channel)
        found = with_fence(run(everything_named(locks, name_bytes(name), False)), fence)
        parked = [one for _, one in found[0].holders if one.parked] if len(found) == 1 else []
        for owner in dict.fromkeys(map(owner_of, parked)):
            say(f"dlm: {name!r} is parked for {owner}: waiting until it is resumed or expires", err=True)
        suspended = [] if as_json else suspended_locks(locks, name)
        try:
            broken = locks.break_lock(name, fence=fence)
        except dlm.PermissionDenied as error:
            error.args = (REFUSED.sub(lambda node: node[1] + nodes.get(int(node[2]), node[2]), str(error)),)
            raise
        except dlm.InvalidRequest as error:
            if error.code != AMBIGUOUS:
                raise
            for line in (f"dlm: {error}", *_choices(found, name, space_name, nodes)):
                say(line, err=True)
            return 1
        ended = _ended(locks, name, suspended, broken)
    if as_json:
        print_json(broken=[one.to_json() for one in broken])
    elif broken:
        subjects = {one.fence: subject(each, lock, one) for each in found for lock, one in each.holders}
        for one in broken:
            say(f"took {subjects.get(one.fence, repr(name))} from {one._who_with(nodes)}, fence {one.fence}")
    elif parked:
        say(f"dlm: nothing was broken: the parked lock on {name!r} has expired or was released", err=True)
    elif not ended:
        say(f"dlm: nobody holds {name!r}{f' with fence {fence}' if fence else ''}", err=True)
    for one in ended:
        say(f"dlm: the suspended lock of {owner_of(one)} on {name!r} is now lost", err=True)
    return 0 if broken else 1


def _ended(
    locks: dlm.Client, name: str, suspended: list[dlm.Holder], broken: tuple[dlm.Holder, ...]
) -> list[dlm.Holder]:
    """Return the suspended locks that a break has ended. Its result lists only locks that were held."""
    if not suspended:
        return []
    remaining = {one.fence for one in (*suspended_locks(locks, name), *(locks.holders(name) or ()), *broken)}
    return [one for one in suspended if one.fence not in remaining]


def _choices(found: list[Named], name: str, space: str, nodes: Mapping[int, str]) -> Iterator[str]:
    """Yield a line for each holder, and the command that breaks only its lock."""
    for each in found:
        for lock, holder in each.holders:
            yield f"  {holder._who_with(nodes)} {role(each.kind, lock, holder)}. To take that away, run:"
            yield f"    {break_command(name, holder.fence, space)}"
