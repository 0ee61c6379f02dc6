"""Completion for bash, zsh and fish.

The scripts contain all commands and options. Those of click would start Python at each Tab, and would know neither
``vsyncd`` nor ``dlm run``.
"""

from __future__ import annotations

from collections.abc import Sequence
from shlex import quote

from vsync.cluster.install.commands import Command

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
