"""The command line of ``dlm run``. It uses argparse, as that is imported fast."""

from __future__ import annotations

import argparse
import os
from collections.abc import Sequence
from functools import partial

import dlm
from dlm.cli.run.locked_command import LOCK_LOST, NOT_ACQUIRED, LockedCommand, Options
from dlm.modes import NAMES
from dlm.session.connection import USUAL_PATIENCE
from dlm.types.names import name_bytes, name_text
from dlm.types.periods import Periods
from vsync.errors import NotConnected
from vsync.helpers.option_types import duration, whole
from vsync.helpers.text import one_line
from vsync.helpers.url import parse as parse_url
from vsync.ipc.socket_channel import url_of

__all__ = ["command_line", "main", "parse"]

EPILOG = """
Options stand before NAME, also -h and --url. All that follows NAME belongs to the command.

The command runs in a process group of its own. Its environment has DLM_LOCK, DLM_SPACE, DLM_MODE and DLM_FENCE (the
fencing token). Signals are passed on to it. A signal that comes before the lock is granted ends dlm run.

With --once-per the command is skipped, silently and with exit code 0, if it has already succeeded in the current
period on any host. Periods follow the clock in UTC. While another host runs the command, dlm run waits for up to
one period, and takes over if that run fails. dlm show NAME prints the last run; dlm reset-once NAME forgets it.

A dlm run inside another one inherits DLM_XIDS. It is refused at once if it would wait for ever: for the lock of
the outer one, or in a deadlock with other scripts.

If dlm run itself is killed (kill -9, out of memory), a second process, "job-guard", kills the command's process
group. The lock is free when all processes of the group have ended. Processes that have left the group (setsid, or
timeout in a script) go on. So do those that are still in the background when the command ends by itself.

If the lock is lost the command is killed at once, as others may get the lock. With --kill-after 5s it has 5 s
to clean up, or to pass the signal on (docker run, ssh). Then give the lockspace --lock-delay 5s, too (dlm space
set): after a failure of this node others wait so long.

dlm run cannot end processes of other users, and says so. Use "sudo dlm run NAME -- CMD", not "dlm run NAME -- sudo
CMD".

exit code: that of the command, 128+n if signal n ended it; 75 lock not acquired (-E), 76 lock lost and command
killed, or it could not be killed (--lost-exit-code), 4 no daemon, 2 usage, 125 error of dlm run, 126 command cannot
be executed, 127 command not found
"""


def main(arguments: Sequence[str], url: str | None = None) -> int:
    """Run ``dlm run`` with the arguments after the word ``run``, and return the exit code."""
    options, own_url = parse(arguments)

    def connect() -> dlm.Client:
        if options.no_fork and _is_remote(own_url or url):
            raise dlm.ConfigError(
                "--no-fork needs a daemon on this host, as only that keeps the lock for the command"
            )
        name = name_text(name_bytes(os.path.basename(options.command[0])))
        patience = USUAL_PATIENCE if options.wait_s is None else options.wait_s
        keep = False if options.no_fork else options.keep
        return dlm.Client(own_url or url, space=options.space, name=name, patience=patience, keep=keep)

    return LockedCommand(options, connect).run()


def _is_remote(url: str | None) -> bool:
    try:
        return bool(parse_url(url_of(url)).hosts)
    except NotConnected:  # the client reports that
        return False


def parse(arguments: Sequence[str]) -> tuple[Options, str | None]:
    """Return the options and the URL. Exits with 2 and a message if the usage is wrong."""
    parser = command_line()
    before, command = _split(list(arguments))
    name = None
    if command and command[0].startswith("-") and command[1:2] == ["--"]:  # dlm run -- -NAME -- CMD
        name, command, before = command[0], command[2:], [*before, "NAME"]
    known, unknown = parser.parse_known_args(before)
    if unknown:
        parser.error(f"unrecognized arguments: {one_line(' '.join(unknown))}")
    found = vars(known)
    found["name"] = name or found["name"]
    script = found.pop("script")
    del found["close"]
    if command is None:
        command = found["command"]
        if command[:1] in (["-c"], ["--command"]) and script is None:  # after the name, as flock(1) has it
            if len(command) != 2:
                parser.error(f"{command[0]} takes exactly one argument: put the command in quotes")
            script, command = command[1], []
    elif found["command"]:
        parser.error(f"give one lock name before --, not also {found['command'][0]!r}")
    if script is not None:
        if command:
            parser.error("give -c STRING or a command, not both")
        command = [os.environ.get("SHELL") or "/bin/sh", "-c", script]
    if not command:
        parser.error("no command: dlm run NAME -- CMD [ARGUMENT ...]")
    if found["keep"] and found["no_fork"]:
        parser.error("--keep needs dlm run to stay, so that it can move the lock: leave out --no-fork")
    found["periods"] = _periods(parser, found.pop("once_per"), found.pop("period_offset"))
    if found["periods"] and found["no_fork"]:
        parser.error("--once-per needs the exit code of the command: leave out --no-fork")
    if found["periods"] and found["mode"] != "EX":
        parser.error("--once-per needs an exclusive lock: leave out --shared and --mode")
    if found["not_acquired_code"] is None:
        found["not_acquired_code"], found["skips_if_held"] = NOT_ACQUIRED, bool(found["periods"])
    else:
        found["skips_if_held"] = found["not_acquired_code"] == 0
    url = found.pop("url")
    return Options(**{**found, "command": tuple(command)}), url


def _periods(parser: argparse.ArgumentParser, period: float | None, offset: float | None) -> Periods | None:
    if period is None and offset is not None:
        parser.error("--period-offset needs --once-per")
    try:
        return None if period is None else Periods.of(period, offset or 0)
    except ValueError as error:
        parser.error(f"--once-per: {error}")


def _split(arguments: list[str]) -> tuple[list[str], list[str] | None]:
    """Return the arguments before and after the first ``--``."""
    if "--" not in arguments:
        return arguments, None
    at = arguments.index("--")
    return arguments[:at], arguments[at + 1 :]


def command_line() -> argparse.ArgumentParser:
    """Return the parser of the arguments."""
    parser = argparse.ArgumentParser(
        prog="dlm run",
        usage="dlm run [options] NAME -- CMD [ARGUMENT ...]\n       dlm run [options] NAME -c STRING\n"
        "       dlm run [options] -- -NAME -- CMD [ARGUMENT ...]    (a name that begins with -)",
        description="Run CMD while holding the lock NAME.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("name", metavar="NAME", help="the name of the lock")
    add("command", nargs=argparse.REMAINDER, metavar="CMD", help="the command, not given to a shell")
    add("--command", "-c", dest="script", metavar="STRING", help="run STRING with $SHELL -c, else /bin/sh -c")
    add("--url", "-u", help="the daemon; default $VSYNC_URL, else unix:///run/vsync/vsyncd.sock")
    add("--space", type=_text, default="default", metavar="SPACE", help="the lockspace; created if it is missing")
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--mode", type=str.upper, choices=NAMES, default="EX", help="default EX: exclusive")
    mode.add_argument("--shared", "-s", action="store_const", const="PR", dest="mode", help="the same as --mode PR")
    mode.add_argument("--exclusive", "-x", "-e", action="store_const", const="EX", dest="mode", help="the default")
    wait = partial(parser.add_mutually_exclusive_group().add_argument, dest="wait_s")
    limit = "give up after TIME (5s, 2m); wait so long for a daemon that is away; default: no limit for the lock"
    wait("--wait", "--timeout", "-w", type=duration(), metavar="TIME", help=limit)
    wait("--no-wait", "--nonblock", "--nb", "-n", action="store_const", const=0, help="give up at once")
    fork = partial(parser.add_mutually_exclusive_group().add_argument, action="store_true")
    fork("--close", "-o", help="the default: processes that the command leaves behind do not keep the lock")
    fork("--no-fork", "-F", help="the command replaces this process; it and its children keep the lock")
    code = partial(add, type=whole(0, 255, "an exit code"), metavar="N")
    code("--conflict-exit-code", "-E", dest="not_acquired_code", help="code if not granted; 75")
    code("--lost-exit-code", dest="lost_code", default=LOCK_LOST, help="code if the lock is lost; 76")
    add("--on-lost", choices=("kill", "warn", "ignore"), default="kill", help="when the lock is lost; default kill")
    kill = "lock lost: send SIGKILL so long after SIGTERM; default 0"
    add("--kill-after", dest="kill_after_s", type=duration(), default=0.0, metavar="TIME", help=kill)
    keep = "keep the lock even if the daemon crashes; or never keep it. Default: across a planned restart"
    add("--keep", action=argparse.BooleanOptionalAction, help=keep)
    time = partial(add, type=duration(), metavar="TIME")
    time("--once-per", help="skip the command if it has succeeded on any host in this period (15m, 1h, 1d)")
    time("--period-offset", help="periods begin this much later than midnight UTC; default 0")
    add(
        "--verbose",
        "-v",
        action="store_true",
        help="print how long the lock was waited for, and why CMD is skipped",
    )
    return parser


def _text(text: str) -> str:
    if name_text(name_bytes(text)) != text:
        raise argparse.ArgumentTypeError("the name of a lockspace is text in UTF-8")
    return text
