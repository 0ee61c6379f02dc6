"""All commands with their options and help, read from the parsers of click and argparse.

The module of each program has ``command_lines()``, which returns parsers by their words. A later one replaces a
subcommand of an earlier one.
"""

from __future__ import annotations

import argparse
import inspect
import re
from collections.abc import Iterator
from dataclasses import dataclass

import click

from vsync.config.plugins import program_modules
from vsync.helpers.cpython import actions_of


@dataclass(frozen=True, slots=True)
class Option:
    """One option."""

    flags: tuple[str, ...]
    value: str  #: what the help calls its value; empty if it takes none
    text: str
    choices: tuple[str, ...] = ()

    @property
    def takes_path(self) -> bool:
        """True if the value may be a file or a folder."""
        return self.value.startswith(("FILE", "PATH", "DIR")) or "--url" in self.flags


@dataclass(frozen=True, slots=True)
class Command:
    """A program or a subcommand."""

    words: str  #: such as ``vsync nodes add``
    usage: tuple[str, ...]
    text: str  #: paragraphs; one that begins with a backspace keeps its lines, as in click
    options: tuple[Option, ...]
    children: tuple[str, ...] = ()  #: the last words of its subcommands

    @property
    def summary(self) -> str:
        """The first sentence of the help."""
        return " ".join(re.split(r"\.\s|\.$|\n\n", self.text)[0].replace("``", "").split())


def all_commands() -> dict[str, Command]:
    """Return the commands of all programs by their words, in that order."""
    found = {}
    for module in program_modules():
        for words, parser in module.command_lines().items():
            if isinstance(parser, argparse.ArgumentParser):
                found[words] = _of_argparse(words, parser)
            else:
                found |= {command.words: command for command in _of_click(words, parser, None)}
    return dict(sorted(found.items()))


def _of_click(words: str, command: click.Command, parent: click.Context | None) -> Iterator[Command]:
    context = click.Context(command, parent, **command.context_settings)
    inner = command.commands if isinstance(command, click.Group) else {}
    children = tuple(sorted(name for name, child in inner.items() if not child.hidden))
    options = []
    for each in command.get_params(context):
        if isinstance(each, click.Option) and (record := each.get_help_record(context)):
            flags = (*sorted(each.opts, key=len), *each.secondary_opts)
            value = " ".join(word for word in record[0].split() if word.rstrip(",") not in (*flags, "/"))
            options.append(Option(flags, value, record[1], tuple(map(str, getattr(each.type, "choices", ())))))
    usage = " ".join([words, *command.collect_usage_pieces(context)])
    yield Command(words, (usage,), _text(command.help, command.epilog), tuple(options), children)
    for name in children:
        yield from _of_click(f"{words} {name}", inner[name], context)


def _of_argparse(words: str, parser: argparse.ArgumentParser) -> Command:
    options = []
    for each in actions_of(parser):
        if each.option_strings and each.help != argparse.SUPPRESS:
            choices = tuple(map(str, each.choices or ()))
            value = "" if each.nargs == 0 else str(each.metavar or "|".join(choices) or each.dest.upper())
            options.append(Option(tuple(sorted(each.option_strings, key=len)), value, each.help or "", choices))
    usage = tuple(line.strip() for line in (parser.usage or f"{words} [OPTIONS]").splitlines())
    return Command(words, usage, _text(parser.description, parser.epilog), tuple(options))


def _text(*parts: str | None) -> str:
    return "\n\n".join(inspect.cleandoc(part).partition("\f")[0] for part in parts if part)
