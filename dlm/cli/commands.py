"""The group of ``dlm`` commands, with ``dlm show`` and the options of ``dlm bench``.

Exit codes of all commands: 0; 1 error, or nothing found; 2 usage; 3 the node is not in the primary component;
4 no daemon.
"""

from __future__ import annotations

import os
import signal
import sys
from collections.abc import Sequence
from contextlib import closing

import click

import dlm
from dlm.cli import recipe_state
from dlm.cli.node_names import node_names
from dlm.cli.output import (
    HoldAges,
    describe,
    fresh_option,
    in_space,
    json_option,
    print_json,
    print_lock,
    suspended_locks,
)
from dlm.client.session.refusals import suggest_demo
from dlm.errors import NotStored
from dlm.protocol.arguments import MAX_RECIPE_NAME
from dlm.recipes import by_name
from dlm.types.names import name_bytes, name_text
from dlm.types.recipe_names import JOB
from vsync import __version__
from vsync.flows import flow
from vsync.helpers.habits import LateCommands, reporting_full_disk, url_option, with_habits
from vsync.helpers.option_types import time_type
from vsync.helpers.text import dlm_command
from vsync.helpers.text_table import any_text, say

NO_QUORUM, UNREACHABLE = 3, 4

_ELSEWHERE = {
    "break": "dlm.cli.break_lock:break_lock",
    "ctdb-mutex": "dlm.cli.ctdb_mutex:ctdb_mutex",
    "delete-counter": "dlm.cli.facts:delete_counter",
    "failures": "dlm.cli.failures:failures",
    "fence-ack": "dlm.cli.failures:fence_ack",
    "fence-check": "dlm.cli.failures:fence_check",
    "fences": "dlm.cli.failures:fences",
    "history": "dlm.cli.history:history",
    "ls": "dlm.cli.ls:ls",
    "record": "dlm.cli.record:record",
    "recovered": "dlm.cli.failures:recovered",
    "replay": "dlm.cli.record:replay",
    "reset-once": "dlm.cli.facts:reset_once",
    "space": "dlm.cli.space:space",
}


def main(arguments: Sequence[str]) -> int:
    """Run one command and return its exit code."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if the parent ignored it, every child seems to exit with 0
    try:
        with reporting_full_disk(), any_text(arguments):
            code = program.main(list(arguments), prog_name="dlm", standalone_mode=False)
    except click.exceptions.Exit as end:
        return end.exit_code
    except click.ClickException as error:
        error.show()
        return error.exit_code
    except click.Abort:
        return 130
    except dlm.NoQuorum as error:
        return _fail(str(error), NO_QUORUM)
    except NotStored as error:
        return _fail(str(error), 1)
    except dlm.NotConnected as error:
        suggest_demo(error)
        return _fail(str(error), UNREACHABLE)
    except dlm.DLMError as error:
        return _fail(str(error), 1)
    except BrokenPipeError:
        sys.stderr.close()  # the reader has gone: print nothing more, not even at exit
        return 1
    return int(code or 0)


def _fail(text: str, code: int) -> int:
    say(f"dlm: {text}", err=True)
    return code


@click.group(
    commands=LateCommands(_ELSEWHERE),
    epilog='To run a command under a lock, use "dlm run NAME -- CMD". See "dlm run --help".',
)
@click.version_option(__version__, prog_name="dlm")
def program() -> None:
    """Inspect and manage the cluster's distributed locks through this host's node."""


@program.command("show")
@click.argument("name")
@in_space
@click.option("--why", "explain", is_flag=True, help="Explain step by step what blocks each waiting request.")
@fresh_option
@json_option
@url_option
def show(url: str | None, name: str, space_name: str, explain: bool, fresh: bool, as_json: bool) -> int:
    """Show the holders of NAME, how long they have held it, and who waits.

    NAME is a lock, an election, a semaphore, a counter, a periodic job, a registry or shards. If several of them
    have this name, all are shown. The exit code is 1 if there is none. A suspended lock is named, but is not a
    holder.

    If this node does not remember a grant, it shows "at most" the time since the request.
    """
    with closing(dlm.connect(url, space=space_name, create=False)) as locks:
        info = locks.show(name, fresh=fresh)
        why = locks.why(name) if explain else None
        own = flow.run(by_name.complete(locks, info, fresh)) if info else None
        own = own if own and own.kind != by_name.LOCK else None  # the recipe that this very lock belongs to
        recipes = flow.run(by_name.recipes_named(locks, name_bytes(name), fresh))
        if as_json:
            found = {"why": why.to_json()} if why else {"lock": None if info is None else info.to_json()}
            described = [recipe_state.to_json(each) for each in (own, *recipes) if each]
            print_json(**found, **({"recipes": described} if described else {}))
        else:
            _print_name(locks, name, info, why, own, recipes)
    return 0 if info or recipes else 1


def _print_name(
    locks: dlm.Client,
    name: str,
    info: dlm.LockInfo | None,
    why: dlm.Why | None,
    own: by_name.Named | None,
    recipes: list[by_name.Named],
) -> None:
    nodes, ages, suspended = (
        node_names(locks._latest_session.channel),
        HoldAges(locks),
        suspended_locks(locks, name),
    )
    is_internal = own is not None and own.kind != JOB
    has_barrier = not info and len(name_bytes(name)) <= MAX_RECIPE_NAME and locks.show(f"{name}/barrier")
    if why is None and own and not is_internal:
        recipes = [own, *recipes]
    elif why is not None and (is_internal or (recipes and not info)):
        recipes = [each for each in (own, *recipes) if each]
        for line in (line for each in why.withheld for line in each._lines()):
            say(line)
    elif why is not None and (why.known or why.withheld):
        for line in why.lines(nodes):
            say(line)
    elif info is not None:
        print_lock(info, nodes, ages)
        if own and is_internal:
            command = dlm_command("show", os.fsdecode(own.name), locks.space_name)
            say(f"dlm: this is an internal lock of the {own.kind} {name_text(own.name)!r}; see {command}", err=True)
    elif not recipes and not suspended and not has_barrier:
        say(f"dlm: nobody holds or waits for {name!r}", err=True)
    for line in (line for each in recipes for line in recipe_state.lines(each, nodes, ages)):
        say(line)
    if has_barrier:
        command = dlm_command("ls", f"{name}/barrier", locks.space_name)
        say(f"dlm: the barrier {name!r} is in use; see {command}", err=True)
    for lock in suspended:
        say(f"dlm: {describe(name, lock)}", err=True)


@program.command("bench")
@click.option("-u", "--url", metavar="URL", help="Measure the cluster of this daemon instead of temporary nodes.")
@click.option(
    "--seconds", type=time_type(0.01, 3600), default="2s", show_default=True, help="The length of each measurement."
)
@json_option
def bench(url: str | None, seconds: float, as_json: bool) -> int:
    """Measure uncontended locks per second, on a name's master and off it.

    The command starts temporary clusters of two and three nodes on this machine, and ignores $VSYNC_URL. With
    --url, it loads your own cluster instead, with a name of its own.
    """
    from dlm.cli.bench import run as run_bench

    return run_bench(url, seconds, as_json)


# `run` is dispatched before click is imported; this entry is for --help.
@program.command(
    "run",
    add_help_option=False,
    context_settings={"ignore_unknown_options": True, "allow_interspersed_args": False},
)
@click.argument("arguments", nargs=-1)
@url_option
def run(url: str | None, arguments: tuple[str, ...]) -> int:
    """Run a command while holding a lock: dlm run NAME -- CMD."""
    from dlm.cli.run.command_line import main as run_main

    return run_main(arguments, url)


with_habits(program)
