"""The pages of docs/reference match the code."""

import ast
import re
import sys

import pytest

import dlm.aio
from docs.tools import api, api_pages, reference
from docs.tools.exceptions import RULES
from docs.tools.text import ROOT
from tests.repo.pages import anchors
from vsync.cluster.install.commands import all_commands

API_PAGES = [reference.FOLDER / name for name in (*api_pages.PAGES, "exceptions.md")]


@pytest.mark.parametrize("name", reference.PAGES)
def test_the_page_is_up_to_date(name):
    current = (reference.FOLDER / name).read_text(encoding="utf-8") == reference.page(name)
    assert current, f"docs/reference/{name} is outdated; run: {reference.COMMAND}"


@pytest.fixture(scope="module")
def entries():
    """The signature or type, and the description, of each name on the pages of the API."""
    found = {}

    def add(name, signature, description):
        assert name not in found
        found[name] = " ".join(signature.split()), description.strip()

    text = "".join(page.read_text() for page in API_PAGES)
    entry = r"^#{3,4} `([\w.]+)`\n\n(?:```py\n(.*?)```\n)?(.*?)(?=^#|\Z)"
    for name, signature, body in re.findall(entry, text, re.DOTALL | re.MULTILINE):
        description, _, attributes = body.replace("**Methods as", "**Attributes as").partition("**Attributes")
        add(name, signature, description)
        for key, *parts in re.findall(r"(?m)^- `(\w+)`(?: \(`(.*?)`\))?:(.*)", attributes):
            add(f"{name}.{key}", *parts)
        for model, keys in re.findall(r" as in\*\* \[`(.*?)`\]\S+ (.*)", attributes):
            for key in re.findall(r"\w+", keys):
                add(f"{name}.{key}", "", f"as in {model}")
    return found


def test_exactly_the_public_names_and_members_are_described(entries):
    public = set(api.PUBLIC)
    for full, thing in api.PUBLIC.items():
        if isinstance(thing, type):
            package, _, name = full.rpartition(".")
            public |= {f"{full}.{key}" for key in api.members(sys.modules[package], name)}
    assert set(entries) == public
    assert {"dlm.Held.check", "dlm.LockSuspended.reason", "dlm.testing.clusters.MemoryCluster.heal"} <= public
    assert [name for name, (_, description) in entries.items() if not description] == []
    assert set(dlm.aio.__all__) <= set(dlm.__all__)


def test_signatures_are_those_that_a_caller_sees(entries):
    for name, pattern in {
        "dlm.connect": r".* -> dlm\.Client",
        "dlm.Client.acquire": r"acquire\( name: bytes \| str, mode: dlm.Mode \| str = dlm.Mode.EX, .* -> dlm.Held",
        "dlm.Client.create_space": r".* permissions: int = 0o660, .*",
        "dlm.AsyncClient.acquire": r"async acquire\(.* -> dlm\.AsyncHeld",
        "dlm.AsyncClient.lock": r"lock\(.* cancel_on_lost: bool = False, .* -> dlm\.AsyncLock",
        "dlm.Lock.acquire": r"acquire\(.* -> dlm\.Held \| None",
        "dlm.Election.resign": r"resign\(\) -> None",
        "dlm.Held": r"",
        "dlm.Held.fence": r"int",
        "dlm.AsyncTerm.held": r"dlm\.AsyncHeld",
    }.items():
        assert re.fullmatch(pattern, entries[name][0]), name
    awaited = [name for name, (signature, _) in entries.items() if re.search(r"^async |-> Coroutine", signature)]
    assert [name for name in awaited if "async" not in name.lower()] == []


@pytest.mark.parametrize("page", API_PAGES, ids=lambda page: page.stem)
def test_a_page_of_the_api_is_plain_markdown_with_distinct_anchors(page):
    text = page.read_text()
    assert re.findall(r":\w+:`.*|```\{.*|^\w+::?\n +.*", re.sub(r"(?s)```py.*?```", "", text), re.MULTILINE) == []
    assert len(anchors(page)) == len(re.findall(r"(?m)^#+ ", text))


@pytest.mark.parametrize("target", ["dlm.Nothing", "dlm.Held.nothing", "dlm.errors.LockLost"])
def test_a_docstring_may_refer_only_to_public_names(target, monkeypatch):
    monkeypatch.setattr(dlm.connect, "__doc__", f"See :class:`~{target}`.")
    with pytest.raises(LookupError, match=target):
        api_pages.entry("dlm.connect", "api/locks.md")


def test_a_signature_may_have_only_public_types(monkeypatch):
    monkeypatch.setitem(dlm.connect.__annotations__, "return", "Client.__base__")
    with pytest.raises(LookupError, match="not exported"):
        api_pages.entry("dlm.connect", "api/locks.md")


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
