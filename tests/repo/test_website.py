"""The site is built without a warning, and its search knows the manual (extra ``docs``)."""

import html
import json
import re
import subprocess
import sys
from pathlib import Path
from urllib.parse import quote

import pytest

from docs.tools import api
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
def entries(site):
    """The signature and the start of the description of each Python name, as plain text."""
    pages = "".join(page.read_text() for page in (site / "docs/reference").rglob("*.html"))
    entry = r'<dt class="sig sig-object py" id="([\w.]+)">(.*?)<a class="headerlink".*?<dd>(.*?)(?:</dd>|<dl)'
    return {
        name: [" ".join(html.unescape(re.sub(r"<.*?>", "", part)).split()) for part in parts]
        for name, *parts in re.findall(entry, pages, re.DOTALL)
    }


@pytest.fixture(scope="module")
def browser():
    with chromium() as browser:
        yield browser


def test_exactly_the_public_names_and_members_are_described(entries):
    public = set(api.PUBLIC)
    for full, thing in api.PUBLIC.items():
        if isinstance(thing, type):
            package, _, name = full.rpartition(".")
            public |= {f"{full}.{key}" for key in api.members(sys.modules[package], name)}
    assert set(entries) == public
    assert {"dlm.Held.check", "dlm.LockSuspended.reason", "dlm.testing.clusters.MemoryCluster.heal"} <= public
    assert [name for name, (_, description) in entries.items() if not description] == []


def test_signatures_are_those_that_a_caller_sees(entries):
    for name, pattern in {
        "dlm.connect": r".* → Client",
        "dlm.Client.acquire": r"acquire\( name: str \| bytes, mode: Mode \| str = Mode\.EX, .* → Held",
        "dlm.Client.create_space": r".* permissions: int = 0o660, .*",
        "dlm.AsyncClient.acquire": r"async acquire\(.* → AsyncHeld",
        "dlm.AsyncClient.lock": r"lock\(.* cancel_on_lost: bool = False, .* → AsyncLock",
        "dlm.Lock.acquire": r"acquire\(.* → Held \| None",
        "dlm.Election.resign": r"resign\(\) → None",
        "dlm.Held": r"class dlm\.Held",
        "dlm.Held.fence": r"property fence: int",
        "dlm.AsyncTerm.held": r"held: AsyncHeld",
    }.items():
        assert re.fullmatch(pattern, entries[name][0]), name
    awaited = [name for name, (signature, _) in entries.items() if re.search(r"^async |→ Coroutine", signature)]
    assert [name for name in awaited if "async" not in name.lower()] == []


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
    for term, page in [
        ("locktimeout", "docs/reference/exceptions"),
        ("try_lock", "docs/reference/api/locks"),
        ("keygen", "docs/reference/commands"),
        ("wait_for_al", "docs/reference/settings"),  # the index has the stems of words
        ("vsync_up", "docs/reference/metrics"),
    ]:
        found = index["terms"][term]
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
        ("a.md", "# A\n\n{py:class}`dlm.Nothing`\n", "not found: dlm.Nothing"),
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
