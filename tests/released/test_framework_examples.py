"""The programs that a release's manual shows for frameworks still work with the current library.

Their handlers are called directly. ``tests/frameworks/`` has the tests with real servers and brokers.
"""

from __future__ import annotations

import ast
import itertools
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import dlm
from tests.frameworks.pages import needs
from tests.live.programs import python
from tests.released.cluster import LIMIT_S, RELEASES, Package, for_releases
from tests.repo.pages import blocks
from tests.timers import LiveCluster

pytestmark = [pytest.mark.live, pytest.mark.long]

IMPORT_FEED = "import_feed('news', 0); print(open('news.log').read().split())"
REQUEST = """
async def request():
    async with app.router.lifespan_context(app):
        print(await new_invoice())
asyncio.run(request())
"""
DJANGO_SETUP = """
import django.conf
django.conf.settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "bank"}})
django.setup()
"""
DEPOSITS = """
import asyncio
with connection.schema_editor() as editor:
    editor.create_model(Account)
    editor.execute("CREATE TABLE fences (lock text PRIMARY KEY, fence bigint)")
Account.objects.create(id=1, balance=0)
deposit(None, 1)
print(asyncio.run(async_deposit(None, 1)).content.decode())
connection.cursor().execute("UPDATE fences SET fence = fence * 2")
try:
    deposit(None, 1)
except dlm.StaleFence as error:
    print(TryLater(id).process_exception(None, error).status_code)
"""
#: The code that must run before a program.
PREAMBLES = {"django": DJANGO_SETUP}
#: Where a program is among the blocks of its page. Since 62f31b4c, there is no block for rq.
INDEXES = defaultdict(lambda: slice(0, 1), rq=slice(1, 2), django=slice(-1, None))
#: The page, the packages that it needs, the code that calls it, and the output.
PROGRAMS = {
    "celery": ("frameworks/celery", ["celery", "redis"], IMPORT_FEED, ["begin", "end"]),
    "rq": ("frameworks/celery", [], IMPORT_FEED, ["begin", "end"]),
    "django": ("frameworks/django", ["django"], DEPOSITS, '{"balance": 2}\n503'),
    "fastapi": ("frameworks/fastapi", ["fastapi"], REQUEST, {"number": 1}),
    "flask": (
        "frameworks/gunicorn",
        ["flask"],
        "print(app.test_client().post('/invoices').json)",
        {"number": 1},
    ),
    "multiprocessing": ("frameworks/multiprocessing", [], "", list(range(1, 101))),
    "tooz": ("tooz", ["tooz"], "", "worker-1 leads"),
}


@pytest.fixture(scope="module")
def env(today: Package) -> Iterator[dict[str, str]]:
    with LiveCluster(1) as cluster:
        with dlm.connect(cluster["a"].url) as locks:
            locks.acquire("ready", timeout=LIMIT_S).release(wait=True)
        yield today.env | {"VSYNC_URL": cluster["a"].url}


def distinct_programs() -> list[Any]:
    """Return the name and text of each program. One that several releases share appears once."""
    distinct = {}
    for release, (name, (page, *_)) in itertools.product(RELEASES[1:], PROGRAMS.items()):
        path = release / f"examples/{page}.md"
        for program, _ in blocks(path, "python")[INDEXES[name]] if path.exists() else ():
            distinct.setdefault(
                ast.dump(ast.parse(program)), pytest.param(name, program, id=f"{release.name}-{name}")
            )
    return list(distinct.values())


@pytest.mark.parametrize(("name", "program"), distinct_programs())
def test_a_program_does_its_work(name: str, program: str, env: dict[str, str], tmp_path: Path) -> None:
    *_, packages, call, output = PROGRAMS[name]
    needs(*packages)
    (tmp_path / "example.py").write_text(PREAMBLES.get(name, "") + program + call)
    with python("example.py", "fork", env=env, cwd=tmp_path) as process:  # only multiprocessing reads the argument
        assert process.communicate(timeout=90)[0] == f"{output}\n"
    assert process.returncode == 0


@for_releases(*RELEASES[1:5])  # later manuals have no such program
def test_the_program_for_containers_becomes_active_and_stops(release: Path, env: dict[str, str]) -> None:
    ((program, _),) = blocks(release / "examples/frameworks/containers.md", "python")
    with python("-c", program, env=env) as process:
        assert process.stdout.readline().startswith("active")
        process.terminate()
        assert process.wait(LIMIT_S) == 0
