"""Input that is too long or ambiguous is refused with a documented exception, and never cut or guessed."""

import asyncio

import pytest

import dlm
import vsync
from tests.vsync.running import alone
from vsync.cli import run
from vsync.transport.in_memory import MemoryHub


@pytest.fixture
def node(tmp_path):
    with vsync.Node(config=alone(), transport=MemoryHub().transport(1), socket=tmp_path / "s") as node:
        node.url = str(tmp_path / "s")
        yield node


def test_a_lock_name_that_fits_into_no_request_is_invalid(node):
    name = "x" * 3_000_000

    async def with_asyncio():
        async with dlm.AsyncClient(node.url) as locks:
            await locks.acquire(name, timeout=30)

    with dlm.Client(node.url) as locks:
        for _ in range(20):  # a session soon gets its replies on a second socket
            locks.acquire("short", timeout=30).release()
        for call in (locks.acquire, locks.try_lock, locks.show, lambda _: asyncio.run(with_asyncio())):
            with pytest.raises(dlm.InvalidRequest):
                call(name)
        locks.acquire("short", timeout=30).release()


def test_the_name_of_a_client_is_not_cut(node, monkeypatch):
    for target in node, node.url:
        with vsync.connect(target, "n" * 64) as client, client.join("g") as group:
            assert group.receive(30).joined[0].name == "n" * 64
        with pytest.raises(vsync.ConfigError):
            vsync.connect(target, "n" * 65)
        with pytest.raises(vsync.ConfigError):
            asyncio.run(vsync.AsyncClient(target, "n" * 65).open())
        with pytest.raises(dlm.ConfigError):
            dlm.Client(target, name="n" * 65).acquire("x", timeout=30)
    monkeypatch.setattr("sys.argv", ["n" * 100])  # nobody has chosen this name for a client
    vsync.connect(node).close()


def test_a_time_with_a_thousands_separator_is_refused(tmp_path, capsys):
    assert run(["config", "set", "timing.keep_ms=20.000", "--url", str(tmp_path / "s")]) == 2
    assert "20000" in capsys.readouterr().err
