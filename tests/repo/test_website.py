"""The site is built without a warning, and its search knows the manual (extra ``docs``)."""

import json
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import quote

import pytest

from tests.web.browser import MISSING, chromium

ROOT = Path(__file__).parents[2]
PARTS = ["Start", "Program", "Operate", "Reference", "Appendix", "Develop"]
SEARCHES = {
    "network partition": "docs/guarantees",
    "split brain": "docs/guarantees",
    "leader election": "docs/recipes",
    "rolling upgrade": "docs/operating",
    "high availability": "docs/concepts",
    "thread-safe": "docs/sessions",
    "GIL": "docs/sessions",
    "Django": "docs/frameworks",
    "backup": "docs/disasters",
    "Docker Compose": "docs/deploy",
    "autoscaling": "docs/autopilot",
    "Ansible": "docs/deploy",
    "asyncio": "docs/sessions",
    "rate limit": "docs/recipes",
    "periodic jobs": "docs/run",
    "macOS": "docs/remote-clients",
}

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]  # the build needs a minute of a CPU that it may share


def build(source: Path, target: Path) -> subprocess.CompletedProcess:
    pytest.importorskip("sphinx")
    program = "import sys, pathlib, docs.tools.website as w; sys.exit(w.build(*map(pathlib.Path, sys.argv[1:])))"
    return subprocess.run([sys.executable, "-c", program, source, target], cwd=ROOT, capture_output=True, text=True)


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    done = build(ROOT, directory := tmp_path_factory.mktemp("site"))
    assert done.returncode == 0, done.stderr
    return directory


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


@pytest.mark.live
@pytest.mark.skipif(bool(MISSING), reason=f"needs {MISSING}")
@pytest.mark.parametrize(("words", "page"), SEARCHES.items())
def test_the_search_ranks_the_right_page_among_the_first_three(site, browser, words, page):
    browser.open(f"{site.as_uri()}/search.html?q={quote(words)}")
    browser.wait("#search-results h2", "Search Results")
    found = [link.partition(".html")[0] for link in browser.each("ul.search > li > a", "getAttribute('href')")]
    assert page in found[:3]


def test_api_pages_are_nested_in_the_sidebar(site):
    nested = re.findall(r'class="toctree-l2"><a [^>]*href="(.*?)\.html"', (site / "index.html").read_text())
    assert "docs/reference/api/locks" in nested


def test_the_search_finds_terms_and_nothing_comes_from_the_network(site):
    index = json.loads((site / "searchindex.js").read_text().removeprefix("Search.setIndex(").removesuffix(")"))
    for part, term, page in [
        ("titleterms", "locktimeout", "docs/reference/exceptions"),
        ("titleterms", "try_lock", "docs/reference/api/locks"),
        ("terms", "keygen", "docs/reference/commands"),
        ("terms", "wait_for_al", "docs/reference/settings"),  # the index has the stems of words
        ("terms", "vsync_up", "docs/reference/metrics"),
    ]:
        found = index[part][term]
        assert index["docnames"].index(page) in (found if isinstance(found, list) else [found]), term
    home = (site / "index.html").read_text()
    assert re.findall(r'class="caption-text">(.*?)<', home) == PARTS
    for page in site.rglob("*.html"):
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
