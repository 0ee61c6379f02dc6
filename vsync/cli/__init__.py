"""The ``vsync`` command: look at a cluster from one of its hosts.

Standard output has data only; messages go to stderr. Exit codes: 0 fine, 1 error, 2 usage, 3 reachable but not
primary, 4 daemon unreachable.
"""

from __future__ import annotations

import gc
import signal
import sys
from collections.abc import Sequence
from typing import NoReturn

import click

from vsync.cli.commands import cli
from vsync.cli.options import EXIT_ERROR, EXIT_UNREACHABLE
from vsync.errors import NotConnected, VsyncError
from vsync.helpers.habits import reporting_full_disk, with_habits
from vsync.helpers.pasted_keys import PASTED_KEY, quotes_secret, without_secrets
from vsync.helpers.text_table import any_text, say

__all__ = ["main", "run"]

_SECRET_ARGUMENT = f"vsync: an argument {PASTED_KEY}"

with_habits(cli)


def main() -> NoReturn:
    """Run the program."""
    signal.signal(signal.SIGCHLD, signal.SIG_DFL)  # if the parent ignored it, every exit code would be 0
    gc.freeze()  # at the exit, the collector need not examine all the modules
    sys.exit(run())


def command_lines() -> dict[str, object]:
    """Return the parsers, for man pages and shell completion."""
    from vsync.cli.demo import command_line

    return {"vsync": cli, "vsync demo": command_line()}


def _without_secrets(error: click.ClickException, arguments: Sequence[str]) -> click.ClickException:
    """An unexpected argument may be a join secret. The value of an option is still quoted."""
    if not isinstance(error, click.UsageError) or isinstance(error, click.BadParameter):
        return error
    text = without_secrets(error.format_message(), arguments)
    return error if text == error.format_message() else click.UsageError(text, error.ctx)


def run(argv: Sequence[str] | None = None) -> int:
    """Run the command line ``argv`` (default: that of the process). Return its exit code."""
    arguments = list(sys.argv[1:] if argv is None else argv)
    try:
        with reporting_full_disk(), any_text(arguments):
            result = cli.main(arguments, prog_name="vsync", standalone_mode=False)
        return result if isinstance(result, int) else 0
    except click.ClickException as e:
        if quotes_secret(e.format_message(), arguments):
            say(_SECRET_ARGUMENT, err=True)
        else:
            _without_secrets(e, arguments).show()
        return e.exit_code
    except (click.Abort, KeyboardInterrupt) as e:
        if isinstance(e.__context__, EOFError):
            click.echo("\nvsync: the input has no answer, so nothing was done; in a script, pass --yes", err=True)
        return 130
    except NotConnected as e:
        _complain(e, arguments)
        return EXIT_UNREACHABLE
    except TimeoutError:
        click.echo("vsync: the daemon does not respond; it may be paused or overloaded", err=True)
        return EXIT_UNREACHABLE
    except VsyncError as e:
        _complain(e, arguments)
        return EXIT_ERROR
    except BrokenPipeError:
        # The reader (head, less) has seen enough. Keep Python from flushing into it once more at exit.
        sys.stdout = None
        return 0


def _complain(error: VsyncError, arguments: Sequence[str]) -> None:
    say(_SECRET_ARGUMENT if quotes_secret(str(error), arguments) else f"vsync: {error}", err=True)
