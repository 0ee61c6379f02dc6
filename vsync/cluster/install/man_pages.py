"""A man page for each command, with the words of its ``--help``."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import vsync
from vsync.cluster.install.commands import Command

_ESCAPES = {"\\": r"\e", "-": r"\-", "'": r"\(aq", "`": r"\(ga", '"': r"\(dq", "~": r"\(ti", "^": r"\(ha"}


def man_pages(commands: Mapping[str, Command]) -> dict[str, str]:
    """Return the pages by their paths below ``man/``."""
    return {
        f"man{_section(words)}/{_name(words)}.{_section(words)}": "\n".join(_page(command, commands)) + "\n"
        for words, command in commands.items()
    }


def _page(command: Command, commands: Mapping[str, Command]) -> Iterator[str]:
    words = command.words
    yield f'.TH {_roff(_name(words).upper())} {_section(words)} "" "vsync {vsync.__version__}" "vsync manual"'
    yield from (".nh", ".ad l", ".SH NAME", _roff(f"{_name(words)} - {command.summary}"))
    yield from (".SH SYNOPSIS", "\n.br\n".join(map(_roff, command.usage)))
    yield from (".SH DESCRIPTION", "\n.PP\n".join(map(_paragraph, command.text.split("\n\n"))))
    yield ".SH OPTIONS"
    for option in command.options:
        flags = ", ".join(rf"\fB{_roff(flag)}\fR" for flag in option.flags)
        yield from (".TP", flags + (rf" \fI{_roff(option.value)}\fR" if option.value else ""), _roff(option.text))
    if command.children:
        yield ".SH COMMANDS"
    for child in command.children:
        yield from (".TP", _link(f"{words} {child}"), _roff(commands[f"{words} {child}"].summary + "."))
    related = [
        other for other in commands if other != words and (" " not in other or words.startswith(f"{other} "))
    ]
    yield from (".SH SEE ALSO", ", ".join(map(_link, related)))


def _paragraph(text: str) -> str:
    if text.startswith("\b"):
        return "\n".join([".nf", *map(_roff, text.splitlines()[1:]), ".fi"])
    return _roff(" ".join(text.replace("``", "").split()))


def _roff(line: str) -> str:
    text = "".join(_ESCAPES.get(c, c) if c.isascii() else rf"\[u{ord(c):04X}]" for c in line)
    return rf"\&{text}" if text[:1] in ("", ".") else text


def _link(words: str) -> str:
    return rf"\fB{_roff(_name(words))}\fR({_section(words)})"


def _name(words: str) -> str:
    return words.replace(" ", "-")


def _section(words: str) -> int:
    return 8 if words == "vsyncd" else 1
