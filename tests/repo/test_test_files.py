"""Tests are found by the name of their module, and do not depend on each other."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[2]
MIRRORS = ("dlm", "vsync")  #: these directories of tests have the layout of their packages
#: In these directories, files are named after what happens.
BY_EVENT = ("/scenarios", "/session/restarts", "/session/remote", "/dlm/client/idioms")


def names_its_module(path: Path) -> bool:
    """``tests/dlm/table/test_snapshot.py`` does, and so would ``test_snapshot_damage.py`` beside it."""
    package = ROOT / path.parent.relative_to(ROOT / "tests")
    modules = [each.stem for each in package.glob("[a-z]*")]
    return any(f"{path.stem}_".startswith(f"test_{module}_") for module in modules)


def test_a_file_is_named_after_its_module():
    files = [path for mirror in MIRRORS for path in (ROOT / "tests" / mirror).rglob("test_*.py")]
    assert len(files) > 150
    assert not [path for path in files if not str(path.parent).endswith(BY_EVENT) and not names_its_module(path)]
    assert not names_its_module(ROOT / "tests/dlm/table/test_folded.py")


def test_nothing_imports_a_test_file():
    imports = re.compile(r"^\s*(from|import) tests\b.*\b(test_\w+|conftest)\b", re.MULTILINE)
    assert not [path for path in (ROOT / "tests").rglob("*.py") if imports.search(path.read_text())]
