"""A table fits a terminal and says what is missing; a pipe gets all of it."""

import random
import sys

import pytest

from vsync.helpers.text_table import show, show_all, width_of

COLUMNS = ("NAME", "FENCE", "STATE", "WHY")
ROWS = [("jobs/" + "x" * 80 + "/17", 2**63, "private", "word " * 9 + "end"), ("b", 1, "shared", None)]


@pytest.fixture
def printed(capsys, monkeypatch):
    def lines(width, *table, terminal=True, how=show, **options):
        monkeypatch.setenv("COLUMNS", str(width))
        monkeypatch.setenv("NO_COLOR", "1")
        monkeypatch.setattr(sys.stdout, "isatty", lambda: terminal)
        how(*table, **options)
        return capsys.readouterr().out.splitlines()

    return lines


def test_a_pipe_gets_what_a_wide_terminal_gets(printed):
    piped = printed(20, COLUMNS, ROWS, terminal=False, spare=("STATE",), wrap=("WHY",))
    assert piped == printed(500, COLUMNS, ROWS) == printed(20, COLUMNS, ROWS, terminal=False, how=show_all)
    assert [line.split()[0] for line in piped[1:]] == [row[0] for row in ROWS]


def test_a_terminal_is_told_what_is_missing(printed):
    assert printed(72, COLUMNS, ROWS, spare=("STATE",), wrap=("WHY",)) == [
        "NAME                                    FENCE  WHY",
        "jobs/xxxxxx...xxxxxxx/17  9223372036854775808  word word word word word",
        "                                               word word word word end",
        "b                                           1  -",
        '(Left out: STATE. Cut: NAME. Add "| cat" to see all.)',
    ]


def test_a_list_is_not_cut_within_a_number(printed):
    assert printed(20, ("PIDS",), [("1/4711 2/4712 3/4713 4/4714",)])[1] == "1/4711 2/4712 ..."


def test_random_tables_fit_and_lose_nothing_in_silence(printed):
    rng = random.Random(1)
    for _ in range(100):
        width, titles = rng.randint(25, 120), [f"T{number}" for number in range(rng.randint(1, 12))]
        letters = [rng.choice(["123", "ab ", "a磁\u0301"]) for _ in titles]
        rows = [["".join(rng.choices(each, k=rng.choice([1, 5, 20, 90]))) for each in letters] for _ in range(2)]
        fitted = printed(width, titles, rows, spare=titles[1:3], wrap=titles[3:5])
        parts = printed(width, titles, rows, how=show_all)
        assert max(map(width_of, fitted + parts)) <= width
        for letter in "b磁":
            assert str(parts).count(letter) == str(rows).count(letter)
            assert str(fitted).count(letter) == str(rows).count(letter) or fitted[-1].endswith("all.)")
