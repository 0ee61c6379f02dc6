"""``dlm record`` when its daemon fails. ``tests/live/test_record.py`` has the recordings."""

from unittest.mock import Mock

from dlm.cli import main
from vsync.errors import NotConnected


def test_a_daemon_that_dies_during_the_start_is_named_as_the_cause(tmp_path, monkeypatch, capsys):
    channel = Mock(**{"call.side_effect": [{"position": 1}, NotConnected("the daemon has gone")]})
    monkeypatch.setattr("vsync.ipc.socket_channel.connect", lambda *_: channel)
    assert main(["record", "--url", str(tmp_path / "socket"), str(tmp_path / "file")]) == 4
    assert capsys.readouterr().err.endswith("file: the recording is incomplete: the daemon has gone\n")
