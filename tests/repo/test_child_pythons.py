"""A Python that the product starts imports nothing from the current folder: a ``secrets.py`` may lie there."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_each_command_line_has_the_option_for_that():
    files = [
        path for package in ("vsync", "dlm", "pytest_dlm", "tests/lab") for path in (ROOT / package).rglob("*.py")
    ]
    starts = [(path, word) for path in files for word in re.findall(r"sys\.executable,\s*(\S+)", path.read_text())]
    assert len(starts) > 10
    assert not [path for path, word in starts if word != '"-P",']
