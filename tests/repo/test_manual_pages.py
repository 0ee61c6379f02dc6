"""The manual teaches one form of the client, and has the pages that the product names."""

import re
import tomllib

from docs.tools import codes
from tests.repo.pages import MANUAL, ROOT, anchors, blocks
from vsync.monitoring.health.finding import Step

DOCS = ROOT / "docs"


def table(page, heading):
    """Return the first table below a heading, as the cells of each row by their column."""
    lines = re.search(rf"(?ms)^## {heading}$.*?^(\|.*?)\n\n", page.read_text())[1].splitlines()
    columns, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in lines)
    return {row[0]: dict(zip(columns, row, strict=True)) for row in rows}


def test_the_figures_of_the_readme_are_an_excerpt():
    excerpt, whole = table(ROOT / "README.md", "Speed"), table(DOCS / "performance.md", "All features")
    assert excerpt
    assert excerpt == {name: {column: whole[name][column] for column in row} for name, row in excerpt.items()}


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
