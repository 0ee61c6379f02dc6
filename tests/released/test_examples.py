"""The examples in the documentation of a release work: Python as it stands, commands as they are spelled."""

from __future__ import annotations

import ast
import asyncio
import gc
import inspect
import re
import shlex
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import dlm
import vsync
from tests.released import surface
from tests.released.cluster import first_release
from vsync.testing.local_cluster import free_ports

PAGES = sorted(Path(__file__).parent.glob("*/examples/*.md"))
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


def programs(page: Path) -> list[str]:
    """Its Python. Scripts with a ``#!`` are programs of others, and use nothing of ours."""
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
