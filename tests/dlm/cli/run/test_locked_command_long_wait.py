"""What a waiting ``dlm run`` prints, with a scripted connection."""

from types import SimpleNamespace

from dlm.cli.run import locked_command
from tests.waiting import until


class Connecting:
    """Has no session yet, and counts how often it is asked for one."""

    _failure, looks = None, 0

    @property
    def session(self):
        self.looks += 1


def test_a_slow_first_connection_is_no_trouble_and_a_failed_one_is_reported_once(monkeypatch):
    said, connection = [], Connecting()
    for name, value in {"QUIET_S": 0.001, "AGAIN_S": 0.001, "say": said.append}.items():
        monkeypatch.setattr(locked_command, name, value)
    with locked_command.explaining(SimpleNamespace(_connection=connection), b"job"):
        until(lambda: said or connection.looks > 3, "some looks")
        assert said == []
        connection._failure, before = OSError("refused"), connection.looks
        until(lambda: connection.looks > before + 3, "further looks")
    assert said == ["waiting for 'job': refused"]
