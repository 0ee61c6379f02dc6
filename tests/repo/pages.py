"""The pages of the documentation."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGES = sorted([*ROOT.glob("*.md"), *ROOT.glob("docs/**/*.md"), *ROOT.glob("tests/regressions/*.md")])
_FOR_USERS = (ROOT / "docs/README.md").read_text().partition("\n## Develop")[0]
#: What users read: the README, the contents, and all their parts but the last.
MANUAL = sorted(
    {ROOT / "README.md", ROOT / "docs/README.md"}
    | {(ROOT / "docs" / path).resolve() for path in re.findall(r"\]\(([^)#]+\.md)", _FOR_USERS)}
)
PROGRAMS = ROOT / "tests/repo/programs.md"  #: examples that only the tests have


def blocks(page, language):
    """Return each block in that language, with the output that the page shows for it, or ``None``."""
    block = rf"^```{language}\n(.*?)^```\n(?:\nIt prints:\n\n```text\n(.*?)^```)?"
    return [found.groups() for found in re.finditer(block, page.read_text(), re.DOTALL | re.MULTILINE)]


def prose(page):
    """Return the text without code, and without the targets of links."""
    return re.sub(r"^```.*?^```|`[^`]*`|\]\([^)]*\)", " ", page.read_text(), flags=re.DOTALL | re.MULTILINE)


def anchors(page: Path) -> set[str]:
    """Those of its headings, as GitHub makes them."""
    headings = re.findall(r"^#+ (.*)$", page.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}
