"""Users' text in lines for people, and in the log."""

from __future__ import annotations

import logging
import subprocess
import sys
from typing import Any

import pytest

from vsync.helpers.logs import get_logger
from vsync.helpers.text import as_word, one_line, shell_words

ORDINARY = ["", "disk/1", "Prüfung 1", "磁盘", "диск", "قفل", "ディスク", "naïve ☃ 🔒", r"C:\disk", "it's"]


@pytest.mark.parametrize("text", ORDINARY)
def test_ordinary_text_stays(text: str) -> None:
    assert one_line(text) == text


@pytest.mark.parametrize(
    ("text", "shown"),
    [
        ("a\nb\r\tc", r"a\nb\r\tc"),
        ("\x1b[31mred\x07\x7f", r"\x1b[31mred\x07\x7f"),
        ("\x9b2J\x85", r"\x9b2J\x85"),  # the same commands in one character, and another line feed
        ("a\u2028b\u2029c\xa0d", r"a\u2028b\u2029c\xa0d"),
        ("\u202egnp.exe\u2066", r"\u202egnp.exe\u2066"),
        ("ro\u200bot\ufeff\xad", r"ro\u200bot\ufeff\xad"),
        ("root\u3164\u2800", r"root\u3164\u2800"),
        ("\U000e0041\udcff", r"\U000e0041\udcff"),
    ],
)
def test_what_breaks_lines_commands_a_terminal_or_cannot_be_seen_is_escaped(text: str, shown: str) -> None:
    assert one_line(text) == shown
    shown.encode()


@pytest.mark.parametrize(
    ("text", "shown"),
    [("disk", "disk"), ("磁盘", "磁盘"), ("", "''"), ("a b", "'a b'"), ("\n", r"'\n'"), ("\u3164", r"'\u3164'")],
)
def test_among_other_words_it_is_in_quotes_unless_it_is_a_word(text: str, shown: str) -> None:
    assert as_word(text) == shown


@pytest.mark.parametrize("name", ["web", "a b; echo $HOME", "it's\n1\x1b[2J\\", "磁盘\u202e", "--help"])
def test_a_pasted_command_has_the_exact_name(name: str) -> None:
    words = shell_words(name, "-f")
    assert one_line(words) == words
    read = subprocess.check_output(["bash", "-c", rf"printf '%s\0' {words}"]).decode().split("\0")[:-1]
    assert read == (["-f", "--", name] if name == "--help" else [name, "-f"])


def logged(caplog: pytest.LogCaptureFixture, **values: Any) -> str:
    """What a warning with these values looks like."""
    caplog.clear()
    get_logger("tests.text").warning("failed", **values)
    return caplog.records[0].getMessage()


def test_a_value_cannot_begin_a_line_of_the_log(caplog: pytest.LogCaptureFixture) -> None:
    assert logged(caplog, space="web", node=1) == "failed space=web node=1"
    assert logged(caplog, space="x\nerror", node=1) == r"failed space='x\nerror' node=1"
    assert logged(caplog, space="x\u2028\x1b[2J") == r"failed space='x\u2028\x1b[2J'"
    assert logged(caplog, names=["a\nb"]) == r"failed names=['a\nb']"


def test_nor_can_the_text_of_an_exception(caplog: pytest.LogCaptureFixture) -> None:
    with caplog.at_level(logging.ERROR):
        try:
            raise ValueError("no group x\n2026-01-01T00:00:00Z info    all_is_well\x1b[2J")
        except ValueError:
            get_logger("tests.text").exception("failed")
    head, *rest = logging.Formatter().format(caplog.records[0]).split("\n")
    assert head == "failed"
    assert rest[0] == "  Traceback (most recent call last):"
    assert rest[-1] == r"  2026-01-01T00:00:00Z info    all_is_well\x1b[2J"
    assert all(line.startswith("  ") for line in rest)


def test_text_is_escaped_without_a_free_descriptor():
    program = (
        "import resource; from vsync.helpers.text import one_line;"
        "resource.setrlimit(resource.RLIMIT_NOFILE, (0, 0)); print(one_line('a\\n'))"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "a\\n\n"
