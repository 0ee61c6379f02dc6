"""``dlm break NAME``: take a lock away from a holder that is stuck."""

from __future__ import annotations

import re
from contextlib import closing

import click

import dlm
from dlm.cli.node_names import node_names
from dlm.cli.output import in_space, json_option, print_json
from dlm.cli.recipe_hints import break_hints, recipe_hints, recipes_in_use
from dlm.cli.suspended import owner_of, suspended_locks
from vsync.helpers.habits import url_option
from vsync.helpers.text import as_word, process_text
from vsync.helpers.text_table import say

REFUSED = re.compile(r"( stays with process \d+ of node )(\d{1,10})(?=: )")  #: the library knows only ids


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

    If NAME is a semaphore or an election, nothing is broken. The command prints how to break each holder's lock.

    Users can break their own locks and any lock in a lockspace that they own. Root can break any lock. The log and
    "dlm history" record who broke the lock. The exit code is 1 if no lock was broken.
    """
    with closing(dlm.connect(url, space=space_name, create=False, name="dlm")) as locks:
        nodes = node_names(locks.session.channel)
        parked = _parked(locks, name, fence)
        for one in parked:
            say(f"dlm: {name!r} is parked for {owner_of(one)}: waiting until it is resumed or expires", err=True)
        suspended = [] if as_json else suspended_locks(locks, name)
        try:
            broken = locks.break_lock(name, fence=fence)
        except dlm.PermissionDenied as error:
            error.args = (REFUSED.sub(lambda found: found[1] + nodes.get(int(found[2]), found[2]), str(error)),)
            raise
        ended = _ended(locks, name, suspended, broken)
        recipes = [] if broken or as_json else list(recipes_in_use(locks, name, fresh=False))
    if as_json:
        print_json(broken=[one.to_json() for one in broken])
    elif broken:
        for one in broken:
            whom = "the orphan of " * one.orphan + process_text(one.pid, as_word(one.program or "?"))
            say(f"took {name!r} from {whom} of node {nodes.get(one.node, one.node)}, fence {one.fence}")
    elif parked:
        say(f"dlm: nothing was broken: the parked lock on {name!r} has expired or was released", err=True)
    elif recipes:
        for line in (f"dlm: {recipe_hints(recipes, nodes)}", *break_hints(recipes, nodes)):
            say(line, err=True)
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


def _parked(locks: dlm.Client, name: str, fence: int | None) -> list[dlm.Holder]:
    info = locks.show(name)
    holders = (info.holders or ()) if info else ()
    return [one for one in holders if one.parked and one.mode is not dlm.Mode.NL and fence in (None, one.fence)]
