"""Write the generated pages of docs/reference from the code: ``python -m docs.tools.reference``."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial

from docs.tools import api_pages, codes, commands, exceptions, metrics, settings
from docs.tools.text import ROOT

COMMAND = "python -m docs.tools.reference"
FOLDER = ROOT / "docs/reference"
PAGES: dict[str, Callable[[], Iterator[str]]] = {
    **{name: partial(api_pages.blocks, name) for name in api_pages.PAGES},
    "exceptions.md": exceptions.blocks,
    "commands.md": commands.blocks,
    "settings.md": settings.blocks,
    "metrics.md": metrics.blocks,
    "codes.md": codes.blocks,
}


def page(name: str) -> str:
    """Return the text of a page."""
    return "\n\n".join([f"<!-- Made by: {COMMAND} -->", *filter(None, PAGES[name]())]) + "\n"


if __name__ == "__main__":
    for each in PAGES:
        (FOLDER / each).write_text(page(each), encoding="utf-8")
