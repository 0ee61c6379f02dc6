"""The examples in the documentation of a release work: Python as it stands, commands as they are spelled."""

from __future__ import annotations

import ast
import asyncio
import gc
import inspect
import re
import shlex
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import dlm
import vsync
from tests.live.programs import python
from tests.released import surface
from tests.released.cluster import (
    FIRST,
    LAST,
    LIMIT_S,
    NAMES,
    RELEASES,
    SECOND,
    Cluster,
    Package,
    first_release,
    later_releases,
)
from tests.repo.pages import blocks
from vsync.testing.local_cluster import free_ports

ALL_PAGES = [
    page for release in RELEASES for page in sorted(release.glob("examples/**/*.md")) if page.stem != "pytest"
]
#: Pages whose examples build on each other. Since the third release, only the pages for developers do that.
PAGES = [page for page in ALL_PAGES if page.parents[1] in (FIRST, SECOND) or page.stem in ("services", "testing")]
#: A node alone, which need not wait long for locks of a former life.
CONFIG = """
[cluster]
name = "examples"
[[nodes]]
id = 1
name = "a"
address = "127.0.0.1:{port}"
[timing]
token_ms = 300
token_retransmit_ms = 70
hold_ms = 50
join_ms = 20
consensus_ms = 120
merge_ms = 100
lease_ms = 800
"""
ASKING = r"^[$#] ((?:vsync|dlm) .*)"
#: Commands that do without a daemon: they would be run, not only read.
ALONE = ("vsync bench", "vsync demo", "vsync keygen", "dlm bench", "dlm replay", "dlm record")


def whole_programs() -> dict[str, tuple[str, str | None]]:
    """Return each example of the other pages with its output, if that is shown.

    A program that several releases share, apart from its comments, appears once.
    """
    distinct = {}
    for page in ALL_PAGES:
        release = page.relative_to(LAST.parent).parts[0]
        for number, (program, output) in enumerate(blocks(page, "python"), 1):
            if page not in PAGES and not program.startswith("#!"):
                name = f"{release}-{page.stem}-{number}"
                distinct.setdefault((ast.dump(ast.parse(program)), output), (name, (program, output)))
    return dict(distinct.values())


WHOLE = whole_programs()


def programs(page: Path) -> list[str]:
    """Its Python. Scripts with a ``#!`` are fence agents, or belong to ``test_framework_examples.py``."""
    return re.findall(r"^```python\n((?!#!).*?)^```", page.read_text(), re.DOTALL | re.MULTILINE)


def cases() -> Iterator[Any]:
    """Every page with Python. To start a node for each takes time, so most are for the long selection."""
    for page in PAGES:
        if programs(page):
            marks = () if page.stem == "README" else pytest.mark.long
            yield pytest.param(page, id=f"{page.parts[-3]}-{page.stem}", marks=marks)


class Enough(Exception):
    """An example that goes on for ever has done what it shows."""


def tell(*words: object) -> None:
    """``print`` for the examples."""
    if b"tick" in words:
        raise Enough


async def publish(fence: int) -> None:
    """What an example calls under its lock."""
    assert fence


@pytest.fixture
def node(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[vsync.Node]:
    """The node that pages suppose; programs find it as that of this host. ``cluster.toml`` is for another one."""
    files = [tmp_path / "cluster.toml", tmp_path / "node.toml"]
    for file, port in zip(files, free_ports(2), strict=True):
        file.write_text(CONFIG.format(port=port))
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("VSYNC_URL", f"unix://{tmp_path}/a.sock")
    with vsync.Node(config=files[1], socket=tmp_path / "a.sock") as node:
        yield node


@pytest.mark.filterwarnings("ignore:nobody can release:ResourceWarning")  # some examples keep their locks
@pytest.mark.parametrize("page", list(cases()))
def test_the_programs_of_a_page_run(page: Path, node: vsync.Node) -> None:
    names: dict[str, Any] = {"node": node, "print": tell, "publish": publish}
    for number, block in enumerate(programs(page), 1):
        if page.stem == "README":
            names["locks"] = dlm.connect()
        code = compile(block, f"{page.name}, example {number}", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)
        try:
            if code.co_flags & inspect.CO_COROUTINE:
                asyncio.run(eval(code, names))
            else:
                exec(code, names)
        except Enough:
            pass
    names.clear()
    gc.collect()


@pytest.fixture(scope="module")
def terminal(today: Package) -> Iterator[dict[str, str]]:
    """The environment of a program at one of three nodes with a keep time, which the manual assumes."""
    with Cluster(LAST, states=False) as cluster:
        for name in NAMES:
            cluster.start(name, today)
        cluster.together()
        with dlm.connect(cluster.url("a")) as locks:
            locks.acquire("ready", timeout=LIMIT_S).release(wait=True)
        today.run("vsync", "config", "set", "timing.keep_ms=10s", "--url", cluster.url("a")).check_returncode()
        cluster.together()
        yield today.env | {"VSYNC_URL": cluster.url("a"), "PYTHONUNBUFFERED": "1"}


@pytest.mark.live
@pytest.mark.long
@pytest.mark.parametrize("name", WHOLE)
def test_a_whole_program_runs(name: str, terminal: dict[str, str], tmp_path: Path) -> None:
    program, output = WHOLE[name]
    # The same example of the current manual may be running on this port.
    program = program.replace("127.0.0.1:7420", f"127.0.0.1:{free_ports(1)[0]}")
    with python("-c", program, env=terminal, cwd=tmp_path, stderr=subprocess.PIPE) as process:
        if "runs until Ctrl-C" in program:
            assert re.search(r"\d{15}$", process.stdout.readline())
            process.send_signal(signal.SIGINT)
            assert process.wait(90) == -signal.SIGINT
        else:
            printed, errors = process.communicate(timeout=90)
            assert (process.returncode, errors) == (0, "")
            assert not re.search(r"not free|stopped|interrupted|another host", printed)
            assert output in (None, printed)


@later_releases
@pytest.mark.live
@pytest.mark.long
@pytest.mark.timing  # they kill a daemon, and have the timers of the plugin
def test_the_examples_of_the_pytest_plugin_pass(release: Path, today: Package, tmp_path: Path) -> None:
    text = "\n".join(programs(release / "examples/pytest.md"))
    (tmp_path / "test_mine.py").write_text(text)
    env = today.env | {"VSYNC_URL": str(tmp_path / "nobody.sock")}
    options = "-q", "--strict-markers", "-Werror", "-pno:hypothesispytest"
    with python("-m", "pytest", *options, env=env, cwd=tmp_path) as process:
        printed = process.communicate(timeout=200)[0]
    assert process.returncode == 0, printed
    assert f"{text.count('def test_')} passed" in printed


@first_release
def test_commands_are_understood(release: Path, tmp_path: Path) -> None:
    """They ask for a daemon that is not there: what they are given was right."""
    pages = "".join(page.read_text() for page in sorted((release / "examples").glob("*.md")))
    lines = set(re.findall(ASKING, pages, re.MULTILINE))
    spelled = [shlex.split(line, comments=True) for line in sorted(lines) if not line.startswith(ALONE)]
    assert len(spelled) > 20
    for words in spelled:
        code = surface.run(*words, url=f"unix://{tmp_path}/none.sock")[0]
        assert code == 4, words
