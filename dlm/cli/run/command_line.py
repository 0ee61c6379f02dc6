"""The command line of ``dlm run``. It uses argparse, as that is imported fast."""

from __future__ import annotations

import argparse
import math
import os
from collections.abc import Sequence
from functools import partial

import dlm
from dlm.cli.run.locked_command import LOCK_LOST, NOT_ACQUIRED, LockedCommand, Options
from dlm.protocol.modes import NAMES
from dlm.recipes.once import periods_of
from dlm.types.names import name_bytes, name_text
from dlm.types.periods import Periods
from vsync.errors import NotConnected
from vsync.helpers.option_types import duration, whole
from vsync.helpers.text import one_line
from vsync.helpers.url import parse as parse_url
from vsync.ipc.channel import MAX_CLIENT_NAME
from vsync.ipc.socket_channel import url_of

EPILOG = """
Put all options before NAME, including -h and --url. Everything after NAME
belongs to the command.

The command runs in its own process group, with the environment variables
DLM_LOCK, DLM_SPACE, DLM_MODE and DLM_FENCE (the fencing token). With
--once-per, DLM_PERIOD has the start of the period, such as
2027-01-08T00:00:00+01:00, or with Z in UTC. Signals are forwarded to the
command. A signal that arrives before the lock is granted terminates dlm run.

With --once-per, the command is skipped, silently and with exit code 0, if it
has already succeeded on any host in the current period. Periods are aligned to
the clock: whole days in the job's time zone (see --tz), and all others in UTC.
While another host is running the command, dlm run waits for up to one period,
and takes over if that run fails. If the wait times out, it stays silent only
if this period's run is in progress. It reports a holder that has lost its
connection or has outlasted its period, and exits with code 75. "dlm show NAME"
prints the record of the last run, and "dlm reset-once NAME" clears it.

A nested dlm run identifies its outer runs through the inherited variable
DLM_XIDS. It fails immediately if it would wait forever, either for the lock of
an outer run or in a deadlock with other scripts.

If dlm run itself is killed (kill -9, out of memory), a second process,
"job-guard", kills the command and all its descendants, including those that
have left its process group (setsid, or timeout in a script). The lock is
released once they have all exited. If the command exits by itself, its
background processes continue to run without the lock.

If the lock is lost, the command and its descendants are killed immediately by
default, because another program may get the lock. With --kill-after 5s, the
command has 5 s to clean up or to forward the signal (docker run, ssh). In that
case, also run "dlm space set SPACE --lock-delay 5s", so that the next holder
waits equally long after this node fails.

With --max-hold, the command is stopped in the same way once the lock has been
held for that time, whatever --on-lost says, and the exit code is 76. The lock
is released after the command and its descendants have exited. If dlm run is
paused, job-guard kills them, and the node frees the lock shortly afterwards.

dlm run cannot kill another user's processes, and reports this when it happens.
Use "sudo dlm run NAME -- CMD" rather than "dlm run NAME -- sudo CMD".

The exit code is that of the command, or 128+n if signal n terminated it. dlm
run also has its own exit codes: 2 usage error, 4 daemon unreachable, 75 lock
not granted (see -E), 76 lock lost, whether or not the attempt to kill the
command succeeded (see --lost-exit-code), 125 other error in dlm run, 126
command not executable, 127 command not found.
"""


def main(arguments: Sequence[str], url: str | None = None) -> int:
    """Run ``dlm run`` with the arguments after the word ``run``, and return the exit code."""
    options, own_url = parse(arguments)

    def connect() -> dlm.Client:
        if options.no_fork and _is_remote(own_url or url):
            raise dlm.ConfigError(
                "--no-fork needs a daemon on this host, because a remote node cannot hold the lock for the command"
            )
        name = name_text(name_bytes(os.path.basename(options.command[0])))[:MAX_CLIENT_NAME]
        patience = math.inf if options.wait_s == math.inf else None
        # A command cannot pause in a suspension, so it would be killed. That costs more than the slower failover.
        keep = options.keep and not options.no_fork  # with --no-fork, nobody would resume the lock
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
    if "--keep" in unknown:
        parser.error("the lock is kept by default: leave out --keep")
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
        parser.error(f"expected one lock name before --, but also got {found['command'][0]!r}")
    if script is not None:
        if command:
            parser.error("specify either -c STRING or a command, not both")
        command = [os.environ.get("SHELL") or "/bin/sh", "-c", script]
    if not command:
        parser.error("no command: dlm run NAME -- CMD [ARGUMENT ...]")
    if found["no_fork"] and os.getpid() == 1:
        parser.error("process 1 cannot be killed if its lock is lost: leave out --no-fork")
    found["periods"] = _periods(parser, found.pop("once_per"), found.pop("period_offset"), found.pop("tz"))
    if found["at_most_once"] and not found["periods"]:
        parser.error("--at-most-once needs --once-per")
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


def _periods(
    parser: argparse.ArgumentParser, period: float | None, offset: float | None, tz: str | None
) -> Periods | None:
    if period is None and offset is not None:
        parser.error("--period-offset needs --once-per")
    if period is None and tz is not None:
        parser.error("--tz needs --once-per")
    try:
        return None if period is None else periods_of(period, offset or 0, tz)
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
        # Each add_argument() makes a formatter. Without a width, that imports shutil to ask the terminal.
        formatter_class=partial(argparse.RawDescriptionHelpFormatter, width=80),
        allow_abbrev=False,
    )
    add = parser.add_argument
    add("name", metavar="NAME", help="The name of the lock.")
    add(
        "command",
        nargs=argparse.REMAINDER,
        metavar="CMD",
        help="The command to run. It is executed without a shell.",
    )
    add(
        "--command",
        "-c",
        dest="script",
        metavar="STRING",
        help="Run STRING as a shell command, using $SHELL if it is set, otherwise /bin/sh.",
    )
    add(
        "--url",
        "-u",
        help="The daemon to connect to. Default: $VSYNC_URL if set, otherwise unix:///run/vsync/vsyncd.sock.",
    )
    add(
        "--space",
        type=_text,
        default="default",
        metavar="SPACE",
        help="The lockspace to use. It is created if it does not exist.",
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument(
        "--mode", type=str.upper, choices=NAMES, default="EX", help="The lock mode. Default: EX (exclusive)."
    )
    mode.add_argument(
        "--shared", "-s", action="store_const", const="PR", dest="mode", help="Acquire a shared lock (mode PR)."
    )
    mode.add_argument(
        "--exclusive",
        "-x",
        "-e",
        action="store_const",
        const="EX",
        dest="mode",
        help="Acquire an exclusive lock (mode EX). This is the default.",
    )
    wait = partial(parser.add_mutually_exclusive_group().add_argument, dest="wait_s")
    limit = (
        "Give up if the lock is not granted within TIME, such as 5s or 2m. That includes the wait for a daemon "
        "that is down. Default: no limit. If no daemon was ever set up, exit with code 4 at once, unless TIME is "
        "'forever'."
    )
    wait("--wait", "--timeout", "-w", type=_time_or_forever, metavar="TIME", help=limit)
    wait(
        "--no-wait",
        "--nonblock",
        "--nb",
        "-n",
        action="store_const",
        const=0,
        help="Fail if the lock cannot be granted immediately. Wait for the daemon only during a planned restart.",
    )
    fork = partial(parser.add_mutually_exclusive_group().add_argument, action="store_true")
    fork(
        "--close",
        "-o",
        help="Release the lock when the command exits, even if it leaves processes running. This is the default.",
    )
    fork(
        "--no-fork",
        "-F",
        help="Replace this process with the command. The command and its children then hold the lock.",
    )
    code = partial(add, type=whole(0, 255, "an exit code"), metavar="N")
    code(
        "--conflict-exit-code",
        "-E",
        dest="not_acquired_code",
        help="The exit code if the lock is not granted. Default: 75.",
    )
    code(
        "--lost-exit-code",
        dest="lost_code",
        default=LOCK_LOST,
        help="The exit code if the lock is lost. Default: 76.",
    )
    add(
        "--on-lost",
        choices=("kill", "warn", "ignore"),
        default="kill",
        help="Whether to kill the command, print a warning or do nothing if the lock is lost. Default: kill.",
    )
    hold = "Stop the command once the lock has been held for TIME, and exit as for a lost lock. Default: no limit."
    add("--max-hold", dest="max_hold_s", type=duration(0.001), metavar="TIME", help=hold)
    kill = "If the lock is lost or --max-hold is reached, how long to wait between SIGTERM and SIGKILL. Default: 0."
    add("--kill-after", dest="kill_after_s", type=duration(), default=0.0, metavar="TIME", help=kill)
    keep = (
        "Do not keep the lock while the daemon stalls, crashes or restarts. The command is then killed, but the "
        "next holder need not wait for the keep time if this host fails."
    )
    add("--no-keep", dest="keep", action="store_false", help=keep)
    time = partial(add, type=duration(), metavar="TIME")
    time(
        "--once-per",
        help="Skip the command if it has already succeeded on any host in the current period of this length, "
        "such as 15m, 1h or 1d.",
    )
    time("--period-offset", help="Shift the start of the periods by this time from midnight. Default: 0.")
    add(
        "--tz",
        metavar="ZONE",
        help="The time zone for a period of whole days, such as Europe/Berlin. Default: the zone in the job's "
        "record, or UTC if that has none. A new job gets this host's zone, or UTC with --period-offset.",
    )
    add(
        "--at-most-once",
        action="store_true",
        help="With --once-per, record the run before the command starts, so that no host repeats it in this period "
        "if it fails.",
    )
    add(
        "--verbose",
        "-v",
        action="store_true",
        help="Print how long it took to acquire the lock, and the reason if the command is skipped.",
    )
    parser.formatter_class = argparse.RawDescriptionHelpFormatter
    return parser


def _time_or_forever(text: str) -> float:
    try:
        return math.inf if text.strip() == "forever" else duration()(text)
    except argparse.ArgumentTypeError as error:
        raise argparse.ArgumentTypeError(f"{error}, or write forever") from None


def _text(text: str) -> str:
    if name_text(name_bytes(text)) != text:
        raise argparse.ArgumentTypeError("a lockspace name must be valid UTF-8")
    return text
