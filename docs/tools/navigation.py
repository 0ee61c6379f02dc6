"""An extension of Sphinx that makes a site of plain GitHub Markdown. docs/README.md gives the navigation."""

from __future__ import annotations

import posixpath
import re
from pathlib import Path

from sphinx.application import Sphinx
from sphinx.util import logging

HOME, CONTENTS = "README", "docs/README"
PARTS = ["Start", "Program", "Operate", "Reference", "Appendix", "Develop"]
#: The pages of these directories are nested below a parent page, in the order in which it links to them.
NESTED = {"docs/reference/api": "docs/reference/api"}

_log = logging.getLogger(__name__)


def setup(app: Sphinx) -> None:
    """Called by Sphinx."""
    app.connect("source-read", _prepare)


def _prepare(app: Sphinx, name: str, source: list[str]) -> None:
    folder = Path(app.srcdir, name).parent
    text = re.sub(r"\[([^\[\]]+)\]\(([^):#\s]+)\)", lambda link: _to_folder(link, folder), source[0])
    if name == HOME:
        text += _trees(Path(app.srcdir, f"{CONTENTS}.md").read_text(encoding="utf-8"))
    elif name in NESTED.values():
        text += _tree([page for page in _linked(text, name) if _parent(page) == name])
    elif name == CONTENTS or not name.startswith("docs/"):
        app.env.metadata[name]["orphan"] = True  # Sphinx warns of any other page that is in no part
    source[0] = text


def _to_folder(link: re.Match[str], folder: Path) -> str:
    """A site shows no folders. So a link to one leads to its README, or becomes text."""
    if (folder / link[2] / "README.md").is_file():
        return f"[{link[1]}]({posixpath.join(link[2], 'README.md')})"
    return link[1] if (folder / link[2]).is_dir() else link[0]


def _trees(contents: str) -> str:
    """Return the navigation as directives. A page stands where a list or table first links to it."""
    pieces = re.split(r"^## (.*)$", contents, flags=re.MULTILINE)[1:]
    if pieces[::2] != PARTS:
        _log.warning(f"the headings must be {', '.join(PARTS)}", location=CONTENTS)
    seen, trees = {HOME, CONTENTS}, ""
    for title, text in zip(pieces[::2], pieces[1::2], strict=True):
        lists = "\n".join(re.findall(r"^(?:[-*|]|\d+\.).*(?:\n(?!\n).*)*", text, re.MULTILINE))
        pages = [page for page in _linked(lists, CONTENTS) if page not in seen and not _parent(page)]
        seen.update(pages)
        trees += _tree(pages, f":caption: {title}")
    return trees


def _linked(text: str, name: str) -> list[str]:
    """Return the pages to which a text on the page ``name`` links, each once."""
    paths = re.findall(r"\]\(([^):#\s]+)\.md[#)]", text)
    return list(dict.fromkeys(posixpath.normpath(f"{name}/../{path}") for path in paths))


def _parent(page: str) -> str | None:
    return None if page in NESTED.values() else NESTED.get(posixpath.dirname(page))


def _tree(pages: list[str], *options: str) -> str:
    return "\n".join(["\n\n```{toctree}", ":hidden:", *options, "", *(f"/{page}" for page in pages), "```\n"])
