"""The pages of docs/reference are what their generator makes of today's code."""

import ast
import re

import pytest

import dlm
import vsync
from docs.tools import api, reference
from docs.tools.exceptions import RULES, is_exception
from docs.tools.text import ROOT, sentence
from vsync.install.commands import all_commands


@pytest.mark.parametrize("name", reference.PAGES)
def test_the_page_is_up_to_date(name):
    current = (reference.FOLDER / name).read_text(encoding="utf-8") == reference.page(name)
    assert current, f"docs/reference/{name} is outdated; run: {reference.COMMAND}"


@pytest.mark.parametrize("package", [dlm, vsync], ids=lambda package: package.__name__)
def test_every_public_name_is_there(package):
    for name in package.__all__:
        page = "exceptions.md" if is_exception(getattr(package, name)) else "api.md"
        part = (reference.FOLDER / page).read_text().split(f"\n## `{package.__name__}`\n")[1].split("\n## ")[0]
        assert re.search(rf"^( *- \**`|### `\w+\.){name}[`(]", part, re.MULTILINE), name


def test_every_command_is_there():
    page = (reference.FOLDER / "commands.md").read_text()
    for words, command in all_commands().items():
        assert command.children or re.search(rf"^- \*\*`{words}[ `]", page, re.MULTILINE), words


def test_every_rule_of_the_source_has_a_meaning_and_no_other():
    files = [path for path in ROOT.glob("dlm/**/*.py") if not path.is_relative_to(ROOT / "dlm/testing")]
    nodes = (node for path in files for node in ast.walk(ast.parse(path.read_text())))
    texts = {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
    assert {text for text in texts if re.fullmatch(r"[A-Z]\d+[a-z]?", text)} == set(RULES)


def test_what_is_left_out_as_internal_exists(monkeypatch):
    internal = api.INTERNAL
    monkeypatch.setattr(api, "INTERNAL", set())
    found = set()
    for package in (dlm, vsync):
        for name in package.__all__:
            if isinstance(kind := getattr(package, name), type) and not is_exception(kind):
                for key in api.members(package, name):
                    found |= {key, f"{package.__name__}.{name}.{key}"}
    assert internal - found == set()


def test_a_name_without_a_docstring_is_refused():
    with pytest.raises(ValueError, match="lock needs a docstring"):
        sentence(None, "lock")


def test_the_api_page_shows_no_false_default_and_the_arguments_of_asyncio():
    page = "\n".join(api.blocks())
    assert "patience=..., " in page
    assert "patience=0, " not in page
    assert "`lock` also takes `cancel_on_lost=False`" in page
