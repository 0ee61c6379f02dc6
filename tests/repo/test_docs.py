"""The documentation: its links lead somewhere, the files it names exist, and it keeps its rules."""

import re
from pathlib import Path

import pytest

import vsync
from tests.repo.pages import MANUAL, PAGES, ROOT, anchors, blocks, prose
from tests.timers import timers_ms
from vsync.testing.local_cluster import free_ports

CONFIG = """
[cluster]
name = "docs"
[[nodes]]
id = 1
name = "a"
address = "127.0.0.1:{port}"
[timing]
keep_ms = 0  # the first grant would wait for it
{timing}
"""
FILE = r"(?<![\w/.])((?:vsync|dlm|tests|docs|configs)/[\w./-]*\.(?:py|md|toml))"


def snippets(page: Path) -> list[str]:
    """The Python of a page for developers, but for whole programs. ``test_examples.py`` runs that of the manual."""
    return [] if page in MANUAL else [code for code, _ in blocks(page, "python") if not code.startswith("#!")]


@pytest.fixture
def node(tmp_path, monkeypatch):
    """The node of this host, as its programs find it. ``cluster.toml`` in the working directory is for another."""
    files = [tmp_path / "cluster.toml", tmp_path / "node.toml"]
    timing = "\n".join(f"{key} = {value}" for key, value in timers_ms().items())
    for file, port in zip(files, free_ports(2), strict=True):
        file.write_text(CONFIG.format(port=port, timing=timing))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("VSYNC_URL", f"unix://{tmp_path}/a.sock")
    with vsync.Node(config=files[1], socket=tmp_path / "a.sock", temporary=True) as node:
        yield node


@pytest.mark.live
@pytest.mark.parametrize("page", [page for page in PAGES if snippets(page)], ids=lambda page: page.stem)
def test_every_snippet_of_the_page_runs(page, node):
    names = {"node": node}
    for number, snippet in enumerate(snippets(page), 1):
        exec(compile(snippet, f"{page.name}, snippet {number}", "exec"), names)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.stem)
def test_links_lead_somewhere(page):
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    for target in re.findall(r"\]\(([^)\s]+)\)", text):
        path, _, anchor = target.partition("#")
        if not path.startswith("https://"):
            other = page.parent / path if path else page
            assert other.exists(), target
            assert not anchor or anchor in anchors(other), target


def test_files_that_are_named_exist():
    """In the documentation all; in code and tests the pages of the documentation."""
    code = [path for folder in ("vsync", "dlm", "tests", "configs") for path in (ROOT / folder).rglob("*.*")]
    code = [path for path in code if path.suffix in (".py", ".toml") and "released" not in path.parts]
    named = [(path, name) for path in PAGES for name in re.findall(FILE, path.read_text())]
    named += [(path, name) for path in code for name in re.findall(FILE, path.read_text()) if name.endswith(".md")]
    assert [f"{path.relative_to(ROOT)}: {name}" for path, name in named if not (ROOT / name).exists()] == []


@pytest.mark.parametrize("page", MANUAL, ids=lambda page: page.stem)
def test_the_manual_has_no_rule_number_and_no_old_release(page):
    if page.name != "exceptions.md":  # it defines the ids of ``error.rule``
        assert re.findall(r"\b[A-Z]\d\d?\b", prose(page)) == []
    if page.name != "CHANGELOG.md":
        assert re.findall(r"\b0\.[12]\.0\b", prose(page)) == []


def test_no_page_names_a_commit_or_a_second_machine():
    found = r"(?<![\w/.])(?:78ab309|4fc77d6|[Cc]ommit [0-9a-f]{7,})\b|slow machine"
    assert [page.name for page in PAGES if re.search(found, page.read_text())] == []
