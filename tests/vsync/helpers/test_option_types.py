"""Times on command lines, and ``--url`` before a command."""

from __future__ import annotations

import math
from argparse import ArgumentTypeError

import pytest

from vsync.helpers.option_types import duration, leading_url


@pytest.mark.parametrize(
    ("text", "seconds"),
    [("5s", 5), ("500ms", 0.5), ("2m", 120), ("1h", 3600), ("1.5m", 90), ("5 s", 5), ("7", 7), (".5", 0.5),
     ("1e3", 1000), ("0ms", 0), ("10m\r", 600), (" 10m \n", 600)],
)  # fmt: skip
def test_a_time(text, seconds):
    assert duration()(text) == seconds


@pytest.mark.parametrize(
    "text", ["", "s", "5x", "5S", "-1s", "1m30s", "5ss", "nans", "inf", "1e400h", "5\ns", "'5s'"]
)
def test_what_is_no_time(text):
    with pytest.raises(ArgumentTypeError, match="write it like 5s, 500ms, 2m or 1h"):
        duration()(text)


def test_limits_and_bare_numbers_are_in_the_unit():
    convert = duration(10, high=60_000, unit="ms")
    assert [convert(text) for text in ("10", "3s", "1m")] == [10, 3000, 60_000]
    for text in ("9ms", "61s"):
        with pytest.raises(ArgumentTypeError, match="from 10 to 60000 ms"):
            convert(text)
    assert duration(endless=True)("inf") == math.inf


@pytest.mark.parametrize("words", ["--url x", "--url=x", "-u x", "-ux", "-u y --url x"])
def test_every_spelling_of_a_leading_url(words):
    assert leading_url([*words.split(), "run", "-u", "z"]) == ("x", ["run", "-u", "z"])


def test_a_url_without_a_value_is_left_to_the_parser():
    assert leading_url(["--url"]) == (None, ["--url"])
