"""The group of ``dlm`` commands, with ``dlm show`` and the options of ``dlm bench``.

Exit codes of all commands: 0; 1 error, or nothing found; 2 usage; 3 the node is not in the primary component;
4 no daemon.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Sequence
from contextlib import closing

import click

import dlm
from dlm.cli.node_names import node_names
from dlm.cli.output import fresh_option, in_space, json_option, print_json, print_lock
from dlm.cli.recipe_hints import RecipeInUse, recipe_hints, recipes_in_use
from dlm.cli.recipe_state import state_of
from dlm.cli.suspended import describe, suspended_locks
from dlm.errors import NotStored
from dlm.session.replies import suggest_demo
from vsync import __version__
from vsync.helpers.habits import LateCommands, url_option, with_habits
from vsync.helpers.option_types import time_type
from vsync.helpers.text_table import any_text, say

NO_QUORUM, UNREACHABLE = 3, 4

_ELSEWHERE = {
    "accept-loss": "dlm.cli.facts:accept_loss",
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
        with any_text(arguments):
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
    """Show the holders of the lock NAME and its queue of waiting requests.

    If NAME is a semaphore or an election, show who holds its permits or leads it, and who waits. The exit code is 1
    if no lock with this name has a holder or a waiting request. A suspended lock is named, but is not a holder.
    """
    with closing(dlm.connect(url, space=space_name, create=False)) as locks:
        info = locks.show(name, fresh=fresh)
        why = locks.why(name) if explain else None
        nodes = {} if as_json else node_names(locks.session.channel)
        suspended = [] if as_json else suspended_locks(locks, name)
        recipes = list(recipes_in_use(locks, name, fresh)) if info is None else []
        states = [state_of(locks, info, fresh)] if info else [recipe.state for recipe in recipes]
        described = [state for state in states if state is not None]
    if as_json:
        found = {"why": why.to_json()} if why else {"lock": None if info is None else info.to_json()}
        print_json(**found, **({"recipes": [state.to_json() for state in described]} if described else {}))
    elif recipes or (why is not None and described):
        withheld = [line for each in (why.withheld if why else ()) for line in each.lines()]
        for line in (*withheld, *(line for state in described for line in state.lines(nodes))):
            say(line)
        if undescribed := [recipe for recipe in recipes if recipe.state is None]:
            say(f"dlm: {recipe_hints(undescribed, nodes)}", err=True)
    elif why is not None and (why.known or why.withheld):
        for line in why.lines(nodes):
            say(line)
    elif info is None and not suspended:
        say(f"dlm: nobody holds or waits for {name!r}", err=True)
    elif info is not None:
        print_lock(info, nodes)
        for state in described:
            command = RecipeInUse(state.kind, state.name, space_name, state).command("show", state.name)
            say(f"dlm: this is an internal lock of the {state.kind} {state.name!r}; see {command}", err=True)
    for lock in suspended:
        say(f"dlm: {describe(name, lock)}", err=True)
    return 1 if info is None else 0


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
