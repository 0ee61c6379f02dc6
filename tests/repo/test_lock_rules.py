"""Every rule that dlm cites by id is defined in docs/design/lock-rules.md, or on a page that it names."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
PAGE = ROOT / "docs/design/lock-rules.md"
#: An id with a prefix, as ``EVS-E13``, is one of a checker: see ``test_rules.py``.
CITED = re.compile(r"(?<![A-Z]-)\b[A-Z]\d\d?b?\b")
COLUMNS = {"P50", "P99"}


def defined(page: Path) -> set[str]:
    """The ids that begin a row of a table, or a paragraph in bold."""
    return set(re.findall(r"^(?:\| |\*\*)([A-Z]\d+b?)(?: \||\.)", page.read_text(), re.MULTILINE))


def named(link: str) -> set[str]:
    """The ids of another page, to which the page of the rules must lead."""
    assert f"]({link}" in PAGE.read_text()
    return defined(PAGE.parent / link)


def test_every_cited_id_is_defined():
    known = defined(PAGE) | named("locks.md") | named("kept-locks.md") | named("hold-limits.md")
    known |= named("semaphores.md") | named("observing.md")
    known |= set(re.findall(r"^(W\d)\. ", (ROOT / "dlm/recipes/shards.py").read_text(), re.MULTILINE))
    moments = named("../../tests/regressions/lock-recovery.md")  # only the mutants cite these
    cited = {
        (str(path.relative_to(ROOT)), rule)
        for package in ("dlm", "tests/lab/locks", "tests/lab/lock_bench")
        for path in (ROOT / package).rglob("*.py")
        for rule in set(CITED.findall(path.read_text())) - COLUMNS
    }
    assert ("dlm/protocol/arguments.py", "E5") in cited
    unknown = {(file, rule) for file, rule in cited if rule not in known}
    assert [(file, rule) for file, rule in unknown if not (file.endswith("mutants.py") and rule in moments)] == []
