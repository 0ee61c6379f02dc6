"""No word has two meanings in the help: *shared* is the mode PR, a *fence* is the number of a grant."""

import re

import pytest

from vsync.install.commands import all_commands

#: Names of options, commands, variables, keys, pages and rows of the bench. They stay as they are.
NAMES = re.compile(r"--[\w-]+|dlm fence[\w-]*|\w+[_.]\w[\w.]*|lock-shared")
#: What to say instead, and what gives the wrong word away.
WRONG = {
    "common for a name, quota for a part of a limit, PR for the mode": r"(?i)\bshar(e|es|ed|ing)\b",
    "STONITH, or switched off": r"(?i)\b(un)?fenced\b|\bfencing\b(?! tokens?\b)|\bfence agent|\bto fence\b",
    "fencing token, or the ring's token": r"(?i)(?<!fencing )(?<!ring's )\btokens?\b",
    "permissions": r"(?i)\bmode 0?[0-7]{3}\b|\b(file|owner and) mode\b",
    "the rule itself, not its number": r"\b[A-Z]\d\d?\b",
    "nothing about old releases": r"(?i)\b(release|version) \d+\.\d",
}


def faults(text: str) -> list[str]:
    words = NAMES.sub(lambda name: name[0] if name[0][0].isdigit() else "NAME", " ".join(text.split()))
    return [f"{found[0]!r}: say {right}" for right, wrong in WRONG.items() for found in re.finditer(wrong, words)]


def test_no_help_has_a_word_with_two_meanings():
    texts = [
        (words, text)
        for words, command in all_commands().items()
        for text in (command.text, *(option.text for option in command.options))
    ]
    assert len(texts) > 100
    assert [f"{words}: {fault}" for words, text in texts for fault in faults(text)] == []


@pytest.mark.parametrize(
    "text",
    [
        "a shared name", "its rights and shares", "until the node is fenced", "waits for its fencing",
        "Ask the fence\nagent", "waits for the token", "with mode 0640", "in order (Q9)", "as in release 0.2.0",
    ],
)  # fmt: skip
def test_a_wrong_word_is_found(text):
    assert len(faults(text)) == 1


def test_names_and_right_words_pass():
    assert faults("--shared, --fencing, [dlm.fencing], token_ms, dlm fence-ack; a fencing token, or fence") == []
