"""The page of the codes that exceptions, commands and the log report."""

from __future__ import annotations

import tomllib
from collections.abc import Iterator
from pathlib import Path

TABLES = tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))


def blocks() -> Iterator[str]:
    """Give the paragraphs of the page."""
    yield "# Codes"
    for title, table in TABLES.items():
        head, *rows = (f"| {' | '.join(cells)} |" for cells in table["rows"])
        yield f"## {title}"
        yield table["text"]
        yield "\n".join([head, "|---" * len(table["rows"][0]) + "|", *rows])
