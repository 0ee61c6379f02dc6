"""``vsync check``: its exit codes are those of a monitoring plugin, whatever goes wrong."""

from __future__ import annotations

import json
from dataclasses import replace

import pytest

from tests.live.strangers import as_nobody
from tests.vsync.cli.nodes import CONFIG, bootstrap, start
from vsync.cli import run


@pytest.fixture
def check(tmp_path, capsys, monkeypatch):
    """Runs the command for text and for JSON. Returns the exit code and the text."""
    monkeypatch.setenv("VSYNC_URL", str(tmp_path / "s"))
    monkeypatch.setattr("vsync.monitoring.health.hosts.LATELY_US", 0)  # a busy machine causes pauses

    def both(*words):
        capsys.readouterr()
        code = run(["check", "-t", "60", *words])
        text = capsys.readouterr().out
        assert run(["check", "-t", "60", "--json", *words]) == code
        reply = json.loads(capsys.readouterr().out)
        assert (reply["code"], reply["level"]) == (code, ["ok", "warning", "critical", "unknown"][code])
        assert text.startswith(f"{reply['level'].upper()}: {reply['summary']}\n")
        assert all(row["cause"] and row["remedy"] for row in reply["findings"])
        return code, " ".join(text.split())

    return both


def test_fine(check, tmp_path, request):
    request.addfinalizer(start(tmp_path, replace(CONFIG, peers=CONFIG.peers[:1])).stop)
    assert check() == (0, "OK: alpha is in a view of 1 of 1 nodes")


def test_critical_without_quorum_and_a_warning_with_it(check, tmp_path, request):
    node = start(tmp_path, CONFIG)
    request.addfinalizer(node.stop)
    assert check()[0] == 2
    bootstrap(node)
    code, text = check()
    assert (code, "absent: beta" in text) == (1, True)


def test_a_dead_daemon_is_critical(check):
    assert check()[0] == 2


@pytest.mark.live
def test_a_daemon_that_this_user_may_not_ask_is_unknown(check, tmp_path):
    check()  # imports all that it needs
    tmp_path.chmod(0o700)
    with as_nobody():
        assert check()[0] == 3


@pytest.mark.parametrize("words", ["--nonsense", "extra|1", "--max-wait 0", "--url", "--url redis://x"])
def test_wrong_usage_is_unknown(check, words):
    code, text = check(*words.split())
    assert (code, "|" in text) == (3, False)


def test_a_bug_is_unknown(check, monkeypatch):
    monkeypatch.setattr("vsync.cli.check.probe", None)
    assert check()[0] == 3
