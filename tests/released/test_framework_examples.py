"""The programs that a release's manual shows for frameworks still work with the current library.

Their handlers are called directly. ``tests/frameworks/`` has the tests with real servers and brokers.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

import dlm
from tests.frameworks.pages import needs
from tests.live.programs import python
from tests.released.cluster import LIMIT_S, Package, later_releases
from tests.repo.pages import blocks
from vsync.testing.local_cluster import LocalCluster

pytestmark = [pytest.mark.live, pytest.mark.long, later_releases]

IMPORT_FEED = "import_feed('news', 0); print(open('news.log').read().split())"
REQUEST = """
async def request():
    async with lifespan(app):
        print(await new_invoice())
asyncio.run(request())
"""
#: The page, the index of the block, the packages that it needs, the code that calls it, and the output.
PROGRAMS = {
    "celery": ("frameworks/celery", 0, ["celery", "redis"], IMPORT_FEED, ["begin", "end"]),
    "rq": ("frameworks/celery", 1, [], IMPORT_FEED, ["begin", "end"]),
    "fastapi": ("frameworks/fastapi", 0, ["fastapi"], REQUEST, {"number": 1}),
    "flask": (
        "frameworks/gunicorn",
        0,
        ["flask"],
        "print(app.test_client().post('/invoices').json)",
        {"number": 1},
    ),
    "multiprocessing": ("frameworks/multiprocessing", 0, [], "", list(range(1, 101))),
    "tooz": ("tooz", 0, ["tooz"], "", "worker-1 leads"),
}


@pytest.fixture(scope="module")
def env(today: Package) -> Iterator[dict[str, str]]:
    with LocalCluster(1) as cluster:
        with dlm.connect(cluster["a"].url) as locks:
            locks.acquire("ready", timeout=LIMIT_S).release(wait=True)
        yield today.env | {"VSYNC_URL": cluster["a"].url}


@pytest.mark.parametrize("name", PROGRAMS)
def test_a_program_does_its_work(release: Path, name: str, env: dict[str, str], tmp_path: Path) -> None:
    page, index, packages, call, output = PROGRAMS[name]
    needs(*packages)
    program, _ = blocks(release / f"examples/{page}.md", "python")[index]
    (tmp_path / "example.py").write_text(program + call)
    with python("example.py", "fork", env=env, cwd=tmp_path) as process:  # only multiprocessing reads the argument
        assert process.communicate(timeout=90)[0] == f"{output}\n"
    assert process.returncode == 0


def test_the_program_for_containers_becomes_active_and_stops(release: Path, env: dict[str, str]) -> None:
    ((program, _),) = blocks(release / "examples/frameworks/containers.md", "python")
    with python("-c", program, env=env) as process:
        assert process.stdout.readline().startswith("active")
        process.terminate()
        assert process.wait(LIMIT_S) == 0
