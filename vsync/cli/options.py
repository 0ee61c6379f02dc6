"""What all commands that ask a daemon have in common: --url, --json, how JSON is printed, and exit codes."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

import click

from vsync.helpers.habits import url_option
from vsync.helpers.json_output import json_text
from vsync.helpers.option_types import time_type
from vsync.types.presets import PRESETS

if TYPE_CHECKING:
    from vsync.client.client import Client

__all__ = [
    "EXIT_ERROR",
    "EXIT_NOT_PRIMARY",
    "EXIT_UNREACHABLE",
    "daemon_options",
    "listen_address",
    "manage",
    "print_json",
    "seconds",
    "timers_option",
    "url_option",
]

EXIT_ERROR, EXIT_NOT_PRIMARY, EXIT_UNREACHABLE = 1, 3, 4
LISTEN = r"(?:([A-Za-z0-9._-]+|\[[0-9A-Fa-f:.]+\]):)?([0-9]{1,5})"
_MANAGE_S = 120.0  # the daemon gives up sooner

seconds = time_type()  #: the type of an option for any time
timers_option = click.option(
    "--timers",
    type=click.Choice(list(PRESETS)),
    callback=lambda _context, _option, name: PRESETS.get(name),
    help="Use a preset of timers. With calm, a busy host may stall for longer, but failover is slower.",
)


def daemon_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``--url`` and ``--json`` to a command."""
    command = click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")(command)
    return url_option(command)


def output_file(_context: click.Context, _argument: click.Parameter, text: str) -> str:
    """Refuse ``-``. Its caller expects the data on standard output, and would keep our message as its only copy."""
    if text == "-":
        raise click.BadParameter("this command cannot write to standard output; name a file")
    return text


def listen_address(text: str) -> tuple[str, int]:
    """Return host and port of ``--listen``. An IPv6 address keeps its brackets."""
    match = re.fullmatch(LISTEN, text)
    if not match or int(match[2]) > 65535:
        forms = "PORT, HOST:PORT or [IPV6]:PORT with a port from 0 to 65535"
        raise click.BadParameter(f"{text!r} is not {forms}", param_hint="--listen")
    return match[1] or "127.0.0.1", int(match[2])


def manage(client: Client, verb: str, **args: Any) -> dict[str, Any]:
    """Give a command on the key store, and return the reply. Raises ``VsyncError``."""
    answer: dict[str, Any] = client.channel.call("node", verb, args, _MANAGE_S)
    return answer


def print_json(answer: Mapping[str, Any]) -> None:
    """Print a daemon's answer as one JSON object."""
    click.echo(json_text(answer, indent=2))
