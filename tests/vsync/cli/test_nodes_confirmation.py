"""Commands that ask before they act."""

import io

import pytest

from vsync.cli import run


@pytest.mark.parametrize(("typed", "is_advised"), [("", True), ("n\n", False)])
def test_a_script_without_input_is_told_how_to_confirm(typed, is_advised, monkeypatch, capsys, tmp_path):
    monkeypatch.setattr("sys.stdin", io.StringIO(typed))
    assert run(["nodes", "remove", "c", "--url", str(tmp_path / "socket")]) == 130
    assert ("--yes" in capsys.readouterr().err) == is_advised
