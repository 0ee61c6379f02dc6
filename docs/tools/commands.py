"""The page of commands and exit codes."""

from __future__ import annotations

import re
import signal
import textwrap
from collections.abc import Iterator

import click

from dlm.cli.run import job, locked_command
from docs.tools.text import markdown
from vsync.cli.options import EXIT_ERROR, EXIT_NOT_PRIMARY, EXIT_UNREACHABLE
from vsync.cluster.install.commands import Command, Option, all_commands
from vsync.monitoring.health.finding import Level

CODE = re.compile(r'"([^"]+)"|(?<!\S)(--?[a-zA-Z][\w-]*|\$\w+)')  #: a quoted command, an option or a variable
COMMON = """\
- `-h`, `--help`: Show the help for a command. The man pages also contain it.
- `-u`, `--url`: The daemon to connect to: its Unix socket, or `vsync://HOST:PORT`.
  The default is `$VSYNC_URL` if that is set, and otherwise `unix:///run/vsync/vsyncd.sock`.
  A remote URL without `?key=FILE` takes [the client key](../remote-clients.md), as a path or as text, from
  `$VSYNC_CLIENT_KEY`.
- `--version`: Show the version of the program.
- `--json`: Print the output as JSON. Each fencing token is also included as a string."""
EVERYWHERE = {"--help", "--version", "--url"}  #: not named at each command
USAGE = click.UsageError.exit_code
EXIT_CODES: dict[str, dict[int | str, str]] = {
    "`vsync`, `dlm`": {
        0: "success",
        EXIT_ERROR: "error, or nothing found",
        USAGE: "usage error",
        EXIT_NOT_PRIMARY: "no quorum",
        EXIT_UNREACHABLE: "daemon unreachable",
        128 + signal.SIGINT: "interrupted",
    },
    "`vsync check`": {
        Level.OK.value: "OK",
        Level.WARNING.value: "warning",
        Level.CRITICAL.value: "critical, or daemon unreachable",
        Level.UNKNOWN.value: "unknown, or usage error",
    },
    "[`dlm run`](../run.md)": {
        USAGE: "usage error",
        locked_command.UNREACHABLE: "daemon unreachable",
        locked_command.NOT_ACQUIRED: "lock not granted",
        locked_command.LOCK_LOST: "lock lost",
        job.OWN_FAILURE: "any other error in `dlm run` itself",
        job.CANNOT_EXECUTE: "command not executable",
        job.NOT_FOUND: "command not found",
        "128+n": "terminated by signal n. In all other cases, `dlm run` returns the exit code of the command",
    },
    "`vsyncd`": {0: "left the cluster gracefully", EXIT_ERROR: "error", USAGE: "usage error"},
}


def blocks() -> Iterator[str]:
    """Give the paragraphs of the page."""
    yield "# Commands"
    yield "## Common options"
    yield COMMON
    yield (
        "`TIME` is a number of seconds, or a number with a unit, such as `500ms`, `5s`, `1.5m` or `1h`.\n"
        "`NODE` is the name or the id of a node."
    )
    yield "## Exit codes"
    yield "\n".join(
        f"- {who}: {'; '.join(f'**{code}** {meaning}' for code, meaning in table.items())}."
        for who, table in EXIT_CODES.items()
    )
    commands = all_commands().values()
    for program in ("vsync", "dlm", "vsyncd"):
        yield f"## `{program}`"
        yield "\n".join(
            _entry(command)
            for command in commands
            if command.words.split()[0] == program and (not command.children or "[COMMAND]" in command.usage[0])
        )


def _entry(command: Command) -> str:
    options = [option for option in command.options if EVERYWHERE.isdisjoint(option.flags)]
    as_json = " [--json]" * any("--json" in option.flags for option in options)
    usage = re.sub(r" \[COMMAND\] \[ARGS\]\.\.\.", "", re.sub(r" \[(OPTIONS|options)\]", as_json, command.usage[0]))
    text = textwrap.indent("\n\n".join(map(_paragraph, command.text.split("\n\n"))), "  ")
    lines = [f"- **`{usage}`**: {text.lstrip()}"]
    lines += [f"  - {_option(option)}" for option in options if "--json" not in option.flags]
    return "\n".join(lines)


def _paragraph(text: str) -> str:
    """Convert a paragraph of a command's help to Markdown."""
    if text.startswith("\b"):  # click's mark for preformatted text
        return "\n".join(["```text", textwrap.dedent(text[1:]).strip("\n"), "```"])
    return markdown(CODE.sub(lambda found: f"`{found[1] or found[2]}`", " ".join(text.split())))


def _option(option: Option) -> str:
    flags = ", ".join(option.flags) + (f" {option.value}" if option.value else "")
    text = re.sub(r"(?<!\S)(--?[a-z][\w-]*|\$\w+)", r"`\1`", " ".join(option.text.split()))
    return f"`{flags}`: {text}"
