"""The pages of docs/reference match the code."""

import ast
import re

import pytest

import dlm.aio
from docs.tools import api, reference
from docs.tools.exceptions import RULES
from docs.tools.text import ROOT
from vsync.cluster.install.commands import all_commands


@pytest.mark.parametrize("name", reference.PAGES)
def test_the_page_is_up_to_date(name):
    current = (reference.FOLDER / name).read_text(encoding="utf-8") == reference.page(name)
    assert current, f"docs/reference/{name} is outdated; run: {reference.COMMAND}"


def test_every_public_name_is_listed_once():
    pages = "".join(page.read_text() for page in reference.FOLDER.rglob("*.md"))
    assert sorted("".join(re.findall(r"^```\{api\}\n([^`]*)", pages, re.MULTILINE)).split()) == sorted(api.PUBLIC)
    assert set(dlm.aio.__all__) <= set(dlm.__all__)


def test_every_command_is_there():
    page = (reference.FOLDER / "commands.md").read_text()
    for words, command in all_commands().items():
        assert command.children or re.search(rf"^- \*\*`{words}[ `]", page, re.MULTILINE), words


def test_every_command_has_its_complete_help():
    page = re.sub(r"\W", "", (reference.FOLDER / "commands.md").read_text())
    for words, command in all_commands().items():
        assert command.text.strip(), words
        assert command.children or re.sub(r"\W", "", command.text) in page, words


def test_every_rule_of_the_source_has_a_meaning_and_no_other():
    files = [path for path in ROOT.glob("dlm/**/*.py") if not path.is_relative_to(ROOT / "dlm/testing")]
    nodes = (node for path in files for node in ast.walk(ast.parse(path.read_text())))
    texts = {node.value for node in nodes if isinstance(node, ast.Constant) and isinstance(node.value, str)}
    assert {text for text in texts if re.fullmatch(r"[A-Z]\d+[a-z]?", text)} == set(RULES)


def test_what_is_left_out_as_internal_exists(monkeypatch):
    internal = api.INTERNAL
    monkeypatch.setattr(api, "INTERNAL", set())
    found = set()
    for package in api.PACKAGES:
        for name in package.__all__:
            if isinstance(getattr(package, name), type):
                for key in api.members(package, name):
                    found |= {key, f"{package.__name__}.{name.removeprefix('Async')}.{key}"}
    assert internal - found == set()
