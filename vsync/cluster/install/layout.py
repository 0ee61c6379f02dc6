"""Which file goes where, and writing them."""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping, Sequence
from importlib import resources
from pathlib import Path
from shlex import quote

import vsync
from vsync.cluster.install.commands import Command, all_commands

_LOGROTATE = Path("/etc/logrotate.d/vsync")
_PLACES = {
    "vsyncd.service": "lib/systemd/system/vsyncd.service",
    "sysusers.conf": "lib/sysusers.d/vsync.conf",
    "tmpfiles.conf": "lib/tmpfiles.d/vsync.conf",
    "vsyncd.toml": "share/vsync/vsyncd.toml",
    "root-agents.conf": "share/vsync/root-agents.conf",
    "logrotate.conf": str(_LOGROTATE),
}


def layout(prefix: Path, bin_dir: Path) -> dict[Path, str | Path]:
    """Return for each path on the host the text of a file, or the target of a link."""
    files: dict[Path, str | Path] = {}
    for name, place in _PLACES.items():
        text = (resources.files("vsync.cluster.install") / "files" / name).read_text("utf-8")
        if environment := temporary_environment(bin_dir):
            text = text.replace("\nPrivateTmp=yes\n", f"\nPrivateTmp=yes\nBindReadOnlyPaths={environment}\n")
        files[prefix / place] = text.replace("@BIN@", str(bin_dir)).replace("@PREFIX@", str(prefix))
    commands = all_commands()
    zsh_folder = "vendor-completions" if prefix == Path("/usr") else "site-functions"  # where Debian's zsh looks
    for program in (words for words in commands if " " not in words):
        own = [command for words, command in commands.items() if words.split()[0] == program]
        files[prefix / f"share/bash-completion/completions/{program}"] = bash(program, own)
        files[prefix / f"share/zsh/{zsh_folder}/_{program}"] = zsh(program, own)
        files[prefix / f"share/fish/vendor_completions.d/{program}.fish"] = fish(program, own)
        if bin_dir != prefix / "bin":
            files[prefix / "bin" / program] = bin_dir / program
    return files | {prefix / "share/man" / place: page for place, page in man_pages(commands).items()}


def temporary_environment(bin_dir: Path) -> Path | None:
    """Return the folder of the installation if ``PrivateTmp`` would hide it from the service."""
    hidden = {Path("/tmp"), Path("/var/tmp")}
    return next((folder for folder in (bin_dir.parent, bin_dir) if hidden & set(folder.parents)), None)


def write(root: Path, path: Path, contents: str | Path) -> None:
    """Put one of them below ``root``, in one step and readable by all. Raises ``OSError``.

    The operator's file for logrotate stays. So does a program in the place of a link.
    """
    target = root / path.relative_to(path.anchor)
    if target.exists() and (path == _LOGROTATE or (isinstance(contents, Path) and not target.is_symlink())):
        return
    for folder in reversed(target.parents):
        if not folder.exists():
            folder.mkdir()
            folder.chmod(0o755)
    new = target.with_name(f".{target.name}.{os.getpid()}~")
    try:
        if isinstance(contents, Path):
            new.symlink_to(contents)
        else:
            new.write_text(contents, "utf-8")
            new.chmod(0o644)
        new.replace(target)
    finally:
        new.unlink(missing_ok=True)


# -- man pages -------------------------------------------------------------------------------------------------
# A man page for each command, with the words of its ``--help``.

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


# -- completion ------------------------------------------------------------------------------------------------
# Completion for bash, zsh and fish.
#
# The scripts contain all commands and options. Those of click would start Python at each Tab, and would know
# neither ``vsyncd`` nor ``dlm run``.

#: For bash and zsh. It takes the words before the cursor, and sets what may follow.
_OFFERS = """\
_{program}_offers() {{
    local at={program} option= word
    for word in "$@"; do
        if [[ -n $option ]]; then [[ $word == = ]] || option=; continue; fi
        case "$at $word" in
            *' --') files=1; return ;;
            {with_value}) option=$word ;;
            {commands}) at="$at $word" ;;
        esac
    done
    case "$at${{option:+ $option}}" in
        {cases}
    esac
}}
"""
_BASH = """
_{program}() {{
    local flags= offers= files= current=${{COMP_WORDS[COMP_CWORD]#=}}
    _{program}_offers "${{COMP_WORDS[@]:1:COMP_CWORD-1}}"
    if [[ $current == -* ]]; then offers=$flags; elif [[ -n $files ]]; then compopt -o default; fi
    mapfile -t COMPREPLY < <(compgen -W "$offers" -- "$current")
}}
complete -F _{program} {program}
"""
_ZSH = """
local flags= offers= files=
compset -P '--[^=]#='
_{program}_offers ${{words[2,CURRENT-1]}} ${{IPREFIX%=}}
if [[ $PREFIX == -* ]]; then compadd -- ${{=flags}}
elif [[ -n $files ]]; then _files
else compadd -- ${{=offers}}
fi
"""
_FISH = """\
function __{program}_at
    set -l at {program}
    for word in (commandline -opc)[2..]
        test "$word" = --; and return 1
        contains -- "$at $word" {commands}; and set at "$at $word"
    end
    test "$at" = "$argv"
end
"""


def bash(program: str, commands: Sequence[Command]) -> str:
    """Return the script for a program, which has these commands."""
    return _offers(program, commands) + _BASH.format(program=program)


def zsh(program: str, commands: Sequence[Command]) -> str:
    """As ``bash``."""
    return f"#compdef {program}\n{_offers(program, commands)}{_ZSH.format(program=program)}"


def fish(program: str, commands: Sequence[Command]) -> str:
    """As ``bash``."""
    summaries = {command.words: command.summary for command in commands}
    lines = [_FISH.format(program=program, commands=" ".join(map(quote, summaries)))]
    for command in commands:
        start = f"complete -c {program} -n '__{program}_at {command.words}'"
        lines += [
            f"{start} -f -a {name} -d {quote(summaries[f'{command.words} {name}'])}" for name in command.children
        ]
        for option in command.options:
            words = [f"-l {flag[2:]}" if flag.startswith("--") else f"-s {flag[1:]}" for flag in option.flags]
            if option.value:
                words.append("-r -F" if option.takes_path else f"-x -a {quote(' '.join(option.choices))}")
            lines.append(f"{start} {' '.join(words)} -d {quote(option.text)}")
    return "\n".join(lines) + "\n"


def _offers(program: str, commands: Sequence[Command]) -> str:
    cases, with_value = [], []
    for command in commands:
        flags = quote(" ".join(flag for option in command.options for flag in option.flags))
        cases.append(
            f"{quote(command.words)}) flags={flags} {_offer(command.children, 'FILE' in command.usage[0])} ;;"
        )
        for option in (option for option in command.options if option.value):
            with_value.append("|".join(quote(f"{command.words} {flag}") for flag in option.flags))
            if option.choices or option.takes_path:
                cases.append(f"{with_value[-1]}) {_offer(option.choices, option.takes_path)} ;;")
    return _OFFERS.format(
        program=program,
        with_value="|".join(with_value),
        commands="|".join(quote(command.words) for command in commands),
        cases="\n        ".join(cases),
    )


def _offer(words: Sequence[str], files: bool) -> str:
    return "files=1" if files else f"offers={quote(' '.join(words))}"
