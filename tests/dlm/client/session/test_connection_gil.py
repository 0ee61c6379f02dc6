"""The guarantees assume the GIL, so nothing starts without it."""

import asyncio
import sys

import pytest

import dlm
import vsync
from tests.dlm.client.fakes import FakeChannel
from tests.vsync.running import alone
from vsync import daemon

STARTS = {
    "locks": lambda url: dlm.Client._over(FakeChannel()),
    "groups": vsync.connect,
    "asyncio": lambda url: asyncio.run(vsync.AsyncClient(url).open()),
    "node": lambda url: vsync.Node(config=alone()).start(),
}


@pytest.fixture(autouse=True)
def without_gil(monkeypatch):
    monkeypatch.setattr(sys, "_is_gil_enabled", lambda: False, raising=False)


@pytest.mark.parametrize("start", STARTS.values(), ids=STARTS)
def test_a_program_without_the_gil_is_refused(start, tmp_path):
    with pytest.raises((vsync.ConfigError, dlm.ConfigError), match="PYTHON_GIL=1"):
        start(tmp_path / "socket")


def test_a_daemon_without_the_gil_is_refused(tmp_path, capsys):
    assert daemon.main(["-c", str(tmp_path / "file")]) == 1
    assert "PYTHON_GIL=1" in capsys.readouterr().err
