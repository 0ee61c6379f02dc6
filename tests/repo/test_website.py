"""The site is built without a warning, and its search knows the manual (extra ``docs``)."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PARTS = ["Start", "Program", "Operate", "Reference", "Develop"]

pytestmark = pytest.mark.long


def build(source: Path, target: Path) -> subprocess.CompletedProcess:
    pytest.importorskip("sphinx")
    program = "import sys, pathlib, docs.tools.website as w; sys.exit(w.build(*map(pathlib.Path, sys.argv[1:])))"
    return subprocess.run([sys.executable, "-c", program, source, target], cwd=ROOT, capture_output=True, text=True)


def test_the_search_finds_terms_and_nothing_comes_from_the_network(tmp_path):
    done = build(ROOT, tmp_path)
    assert done.returncode == 0, done.stderr
    index = json.loads((tmp_path / "searchindex.js").read_text().removeprefix("Search.setIndex(").removesuffix(")"))
    for term, page in [
        ("locktimeout", "docs/reference/exceptions"),
        ("try_lock", "docs/reference/api"),
        ("keygen", "docs/reference/commands"),
        ("wait_for_al", "docs/reference/settings"),  # the index has the stems of words
        ("vsync_up", "docs/reference/metrics"),
    ]:
        found = index["terms"][term]
        assert index["docnames"].index(page) in (found if isinstance(found, list) else [found]), term
    home = (tmp_path / "index.html").read_text()
    assert re.findall(r'class="caption-text">(.*?)<', home) == PARTS
    for page in tmp_path.rglob("*.html"):
        assert not re.search(r'<(script|link|img)\b[^>]*(src|href)="(https?:)?//', page.read_text()), page


@pytest.mark.parametrize(
    ("file", "text", "warning"),
    [
        ("b.md", "# B\n", "isn't included in any toctree"),
        ("a.md", "# A\n\n[b](b.md)\n", "not found"),
        ("a.md", "# A\n\n[b](../README.md#nowhere)\n", "not found"),
        ("README.md", "# Contents\n\n## Other\n\n- [a](a.md)\n", "the headings must be"),
        ("a.md", "# A\n\n[a](../README.md#the-dlm-run-command) [b](../a.toml) [c](../docs/)\n", ""),
    ],
)
def test_a_mistake_fails_the_build(tmp_path, file, text, warning):
    source = tmp_path / "source"
    (source / "docs").mkdir(parents=True)
    contents = "# Contents\n" + "".join(f"\n## {part}\n\n| page |\n|---|\n| [a](a.md) |\n" for part in PARTS)
    files = {"../README.md": "# Home\n\n## The `dlm run` command\n", "../a.toml": "", "a.md": "# A\n"}
    for name, content in {**files, "README.md": contents, file: text}.items():
        (source / "docs" / name).write_text(content)
    done = build(source, tmp_path / "site")
    assert (done.returncode != 0) == bool(warning), done.stderr
    assert warning in done.stderr
