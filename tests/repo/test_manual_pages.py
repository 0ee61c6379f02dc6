"""The manual stays short, teaches one form of the client, and keeps the pages that releases name."""

import re
import tomllib
import zipfile

import pytest

from docs.tools import codes
from tests.released.cluster import RELEASES
from tests.repo.pages import MANUAL, PAGES, ROOT, anchors, blocks
from vsync.health.steps import Step

DOCS = ROOT / "docs"
_APPENDIX = (DOCS / "README.md").read_text().partition("\n## Appendix")[2].partition("\n## ")[0]
APPENDIX = {DOCS / name for name in re.findall(r"\]\((.*?\.md)", _APPENDIX)}
MAIN = {
    page for page in MANUAL if page.is_relative_to(DOCS) and not page.is_relative_to(DOCS / "reference")
} - APPENDIX
POINTERS = {page for page in PAGES if page.read_text().startswith("This page has moved to ")}
#: Only the docstrings of internal modules named these, and only before 0.4.0.
NEVER_PRINTED = {f"docs/{name}.md" for name in ("hosts", "logging", "pitfalls-tests", "simulator", "status", "web")}


@pytest.mark.parametrize(("pages", "budget"), [(MAIN, 25_000), (APPENDIX, 4_500)], ids=["manual", "appendix"])
def test_the_word_budget(pages, budget):
    """Code counts, but the bars of tables and other marks do not."""
    words = sum(bool(re.search(r"\w", word)) for page in pages for word in page.read_text().split())
    assert budget / 2 < words <= budget, "delete a passage, but do not compress sentences"


def test_all_examples_create_their_client_as_the_rules_say():
    code = "".join(program for page in MANUAL for program, _ in blocks(page, "python"))
    calls = re.findall(r".*dlm\.(?:connect|Client|AsyncClient)\(.*", code)
    assert len(calls) > 10
    assert [call for call in calls if not re.match(r"\w+ = dlm\.\w*Client\(.*patience=None\)", call)] == []


def shipped_files():
    """Yield the contents of the packages and configuration files of each release, and of this checkout."""
    directories = [ROOT / name for name in ("vsync", "dlm", "pytest_dlm", "configs")]
    for release in RELEASES:
        directories.append(release / "shipped")
        (path,) = release.glob("*.whl")
        with zipfile.ZipFile(path) as wheel:
            yield from (wheel.read(name) for name in wheel.namelist() if ".dist-info/" not in name)
    for directory in directories:
        yield from (path.read_bytes() for path in directory.rglob("*") if path.is_file() and path.suffix != ".pyc")


def test_every_page_that_a_release_names_leads_somewhere():
    named = set()
    for content in shipped_files():
        found = re.findall(r"docs/([\w/-]+)(?:\.md(?:#([\w-]+))?|(?<!/)`)", content.decode(errors="replace"))
        named |= {(f"docs/{name}.md", anchor) for name, anchor in found}
    for path, anchor in sorted(named):
        assert path in NEVER_PRINTED or (ROOT / path).exists(), path
        assert not anchor or anchor in anchors(ROOT / path), f"{path}#{anchor}"
    assert {ROOT / path for path, _ in named} >= POINTERS


def test_no_page_links_to_a_page_that_has_moved():
    for page in PAGES:
        linked = {(page.parent / path).resolve() for path in re.findall(r"\]\(([^)#]+\.md)", page.read_text())}
        assert not linked & POINTERS, page


def test_the_source_has_every_code_of_the_reference():
    source = "".join(path.read_text() for package in ("vsync", "dlm") for path in (ROOT / package).rglob("*.py"))
    known = set(re.findall(r'"([\w. -]+)(?=")', source)) | set(Step.__annotations__)
    cells = " ".join(row[0] for table in codes.TABLES.values() for row in table["rows"][1:])
    assert set(re.findall(r"`(.*?)`", cells)) - known == set()


def test_the_description_of_the_package_has_no_relative_link():
    """A package index would resolve it against its own address."""
    text = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["readme"]["text"]
    assert re.findall(r"\]\((?!https://).*?\)", text) == []
    assert [name for name in re.findall(r"`(\S+\.md)`", text) if not (ROOT / name).exists()] == []
