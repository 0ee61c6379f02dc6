"""Docstrings and help texts as Markdown."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
LONG, SHORT = 14, 5  #: words of a sentence that is cut, and the fewest that stay

_CLAUSE = re.compile(r"((?:`[^`]*`|\([^()]*\)|[^`(:;])+)[:;] ")


def markdown(text: str) -> str:
    """Return text with ``double backticks`` as one line of Markdown."""
    pieces = " ".join(text.replace("``", "`").split()).split("`")
    pieces[::2] = [re.sub(r"([*<])", r"\\\1", piece) for piece in pieces[::2]]
    return "`".join(pieces)


def sentence(text: str | None, of: str) -> str:
    """Return the first sentence of a docstring; of a long one the main clause. Raises ``ValueError``."""
    first = re.split(r"\.\s|\.$|\n\n", (text or "").strip())[0]
    if not first:
        raise ValueError(f"{of} needs a docstring")
    first = re.sub(r"; see .*| \(`docs/.*?`\)", "", markdown(first))
    if len(first.split()) > LONG and (clause := _CLAUSE.match(first)) and len(clause[1].split()) >= SHORT:
        first = clause[1]
    return first.rstrip(":") + "."


def codes(names: list[str]) -> str:
    """Return names as code, with commas."""
    return ", ".join(f"`{name}`" for name in names)
