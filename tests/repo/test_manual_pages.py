"""The manual stays short, teaches one form of the client, and has the pages that the product names."""

import re
import tomllib

import pytest

from docs.tools import codes
from tests.repo.pages import MANUAL, ROOT, anchors, blocks
from vsync.monitoring.health.finding import Step

DOCS = ROOT / "docs"
_APPENDIX = (DOCS / "README.md").read_text().partition("\n## Appendix")[2].partition("\n## ")[0]
APPENDIX = {DOCS / name for name in re.findall(r"\]\((.*?\.md)", _APPENDIX)}
MAIN = {
    page for page in MANUAL if page.is_relative_to(DOCS) and not page.is_relative_to(DOCS / "reference")
} - APPENDIX


@pytest.mark.parametrize(("pages", "budget"), [(MAIN, 25_000), (APPENDIX, 4_500)], ids=["manual", "appendix"])
def test_the_word_budget(pages, budget):
    """Code counts, but the bars of tables and other marks do not."""
    words = sum(bool(re.search(r"\w", word)) for page in pages for word in page.read_text().split())
    assert budget / 2 < words <= budget, "delete a passage, but do not compress sentences"


def test_all_examples_create_their_client_as_the_rules_say():
    code = "".join(program for page in MANUAL for program, _ in blocks(page, "python"))
    calls = re.findall(r".*dlm\.(?:connect|Client|AsyncClient)\(.*", code)
    assert len(calls) > 10
    assert [call for call in calls if not re.match(r"\w+ = dlm\.\w*Client\((?!.*patience)", call)] == []


def test_every_page_that_the_product_names_exists():
    named = set()
    for directory in ("vsync", "dlm", "pytest_dlm", "configs"):
        for path in (ROOT / directory).rglob("*"):
            if path.is_file() and path.suffix != ".pyc":
                text = path.read_text(errors="replace")
                named.update(re.findall(r"docs/([\w/-]+)(?:\.md(?:#([\w-]+))?|(?<!/)`)", text))
    assert named
    for name, anchor in sorted(named):
        assert (DOCS / f"{name}.md").exists(), name
        assert not anchor or anchor in anchors(DOCS / f"{name}.md"), f"{name}#{anchor}"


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
