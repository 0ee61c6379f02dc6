"""docs/design/rules.md defines every id that a checker can print, and no other."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterator
from pathlib import Path

from vsync.runtime.storage.state_directory import STORES

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs/design/rules.md"

#: Calls that report a broken rule, by the name of what is called. The id is their first argument.
REPORTS = {"Violation", "Problem", "_add", "add"}
ID = re.compile(r"[A-Z]+(-[A-Z]+[0-9]+)?|[a-z]+")
HANDED_ON = re.compile(r"(EVS|QUO|CHAIN)-[A-Z][0-9]+|(CPG|DICT|STATE|AUTO|FACT|BARRIER|WORK)-[A-Z]+[0-9]*")
#: The checkers of the stores and of barriers compose these ids, and list them in their docstrings.
COMPOSED = re.compile(r"\b(?:FACT|STATE|BARRIER)-[A-Z]+")


def printed(path: Path) -> Iterator[str]:
    """The ids in a file of checkers; all of them, if one of several is chosen when the rule is broken."""
    module = ast.parse(path.read_text())
    yield from COMPOSED.findall(ast.get_docstring(module) or "")
    for node in ast.walk(module):
        if isinstance(node, ast.Call) and node.args:
            name = node.func.attr if isinstance(node.func, ast.Attribute) else getattr(node.func, "id", "")
            texts = [each.value for each in ast.walk(node.args[0]) if isinstance(each, ast.Constant)]
            if name in REPORTS and len(node.args) == 2:
                yield from (text for text in texts if isinstance(text, str) and ID.fullmatch(text))
        elif isinstance(node, ast.Constant) and HANDED_ON.fullmatch(str(node.value)):
            yield node.value  # handed to a function that reports it


def test_every_id_is_defined_once() -> None:
    folders = ROOT / "vsync/testing", ROOT / "tests/lab/ring", ROOT / "tests/lab/locks"
    ids = {found for folder in folders for path in folder.rglob("*.py") for found in printed(path)}
    ids |= {store.upper() for store in STORES}  # the storm of power cuts names the store that it checks
    defined = re.findall(r"^\| `([^`]+)` \|", PAGE.read_text(), re.M)
    assert sorted(defined) == sorted(ids)
