"""What all commands of ``vsync`` and ``dlm`` do alike: ``-h``, ``--url`` at any place, and help in plain text.

``with_habits`` is given a whole program, so a new command has nothing to do for this. One that asks a daemon has
``url_option``. Times have the type ``option_types.time_type``.
"""

from __future__ import annotations

import errno
import inspect
import re
import sys
from collections import UserDict
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib import import_module
from typing import Any

import click

from vsync.helpers.option_types import for_click, whole

URL_HELP = (
    "The daemon to connect to: a socket path or vsync://HOST:PORT. Default: $VSYNC_URL if set, otherwise "
    "unix:///run/vsync/vsyncd.sock."
)
LARGEST_STATED = 65_536  #: a higher limit is technical, and only a refusal states it

_URL = "vsync.url"  #: in ``Context.meta``, which a command shares with its groups


def url_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``--url`` to a command."""
    return click.option("-u", "--url", metavar="URL", help=URL_HELP)(command)


@contextmanager
def reporting_full_disk() -> Iterator[None]:
    """Raise ``ClickException`` if a command's output is redirected to a disk that is full."""
    try:
        yield
    except OSError as error:
        if error.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        sys.stdout = None  # or Python would try again at the exit
        raise click.ClickException(f"the output is incomplete: {error}; free some space on its disk") from None


class LateCommands(UserDict[str, Any]):
    """The commands of a group, by name. One that is given as ``MODULE:FUNCTION`` is imported on first use.

    To import all commands takes longer than most of them run.
    """

    def __getitem__(self, name: str) -> Any:
        if isinstance(home := self.data[name], str):
            module, _, function = home.partition(":")
            self.data[name] = getattr(import_module(module), function)
            _give(self.data[name])
        return self.data[name]


def with_habits(program: click.Group) -> click.Group:
    """Give the habits to a program that has all its commands, and return it."""
    program.context_settings["help_option_names"] = ["-h", "--help"]
    _give(program)
    return program


def _give(command: click.Command) -> bool:
    """Give the habits to a command and those below it. Return whether any of them asks a daemon."""
    inner = command.commands if isinstance(command, click.Group) else {}
    entries = inner.data if isinstance(inner, LateCommands) else inner
    below = [_give(each) for each in entries.values() if not isinstance(each, str)]
    _tidy_help(command)
    for parameter in command.params:
        if parameter.name == "url" and parameter.expose_value:
            parameter.callback = _last_url
            return True
    taken = {flag for parameter in command.params for flag in parameter.opts}
    if "--url" not in taken:
        flags, asks = [flag for flag in ("-u", "--url") if flag not in taken], any(below)
        option = click.Option(flags, metavar="URL", help=URL_HELP, expose_value=False, hidden=not asks)
        option.callback = _last_url if asks else _unused_url
        command.params.append(option)
    return any(below)


def _last_url(context: click.Context, parameter: click.Parameter, url: str | None) -> str | None:
    """Return the last ``--url`` of the command line so far."""
    if url is not None:
        context.meta[_URL] = url
    return context.meta.get(_URL)


def _unused_url(context: click.Context, parameter: click.Parameter, url: str | None) -> None:
    """Take ``--url``, as an alias may always give it. Nobody shall believe that the command acts on that host."""
    if context.meta.pop(_URL, url) is not None:
        click.echo(f"{context.command_path} does not contact a daemon: --url has no effect", err=True)


def _tidy_help(command: click.Command) -> None:
    command.help, command.epilog = _plain(command.help), _plain(command.epilog)
    if command.help and not command.short_help:  # click would cut it at the end of the line
        first = re.split(r"(?<=\.)\s|\n\n", inspect.cleandoc(command.help))[0]
        command.short_help = " ".join(first.split())
    for parameter in command.params:
        limits = _state_limits(parameter)
        if isinstance(parameter, click.Option):
            parameter.help = " ".join(filter(None, (_plain(parameter.help), limits))) or None


def _state_limits(parameter: click.Parameter) -> str:
    """Let a whole number be refused in words, not with ``1<=x<=9``. Return what the help says of its limits."""
    kind = parameter.type
    if not isinstance(kind, click.IntRange) or kind.min is None or kind.max is None or kind.clamp:
        return ""
    low, high = int(kind.min) + kind.min_open, int(kind.max) - kind.max_open
    parameter.type = click.types.FuncParamType(for_click(whole(low, high), "integer"))
    if isinstance(parameter, click.Option):
        parameter.metavar = parameter.metavar or "N"
    return f"From {low} to {high}." if high <= LARGEST_STATED else ""


def _plain(text: str | None) -> str | None:
    """Return a docstring with quotes in place of its backquotes."""
    return text and re.sub(r"`+", '"', text)
