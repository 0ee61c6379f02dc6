"""Recordings contain names and values, so only their owner may read them."""

import pytest

import dlm.cli
import vsync.cli
from dlm.cli import record
from tests.vsync.running import alone
from tests.waiting import until
from vsync.transport.in_memory import MemoryHub

COMMANDS = {
    "flight": lambda url, file: vsync.cli.run(["record", "dump", "--url", url, file]),
    "locks": lambda url, file: dlm.cli.main(["record", "--url", url, "--seconds", "0.01", file]),
}


@pytest.mark.parametrize("exists", [False, True], ids=["new", "existing"])
@pytest.mark.parametrize("command", COMMANDS.values(), ids=COMMANDS)
def test_a_recording_is_private(tmp_path, command, exists):
    file, url = tmp_path / "recording", str(tmp_path / "s")
    if exists:
        file.write_bytes(b"outdated" * 1_000_000)
        file.chmod(0o666)
    with vsync.Node(config=alone(), transport=MemoryHub().transport(1), socket=url, state_dir=tmp_path / "state"):
        with dlm.Client(url) as locks:
            locks.acquire("x", timeout=30).release()
        assert command(url, str(file)) == 0
    assert file.stat().st_mode & 0o777 == 0o600
    assert 0 < file.stat().st_size < 8_000_000


def test_a_lock_recording_that_falls_behind_ends_instead_of_growing(tmp_path, monkeypatch, capsys):
    def follow_late(rows, *rest):
        for number in range(20):
            locks.acquire(str(number), timeout=30).release()
        until(lambda: rows.qsize() > 3)  # the rows, and the end of the session
        assert rows.qsize() == 4
        return follow(rows, *rest)

    follow, url = record._follow, str(tmp_path / "s")
    monkeypatch.setattr(record, "MAX_UNWRITTEN", 3)
    monkeypatch.setattr(record, "_follow", follow_late)
    with vsync.Node(config=alone(), transport=MemoryHub().transport(1), socket=url), dlm.Client(url) as locks:
        locks.acquire("x", timeout=30).release()
        assert dlm.cli.main(["record", "--url", url, str(tmp_path / "recording")]) == 0
    assert "too slow" in capsys.readouterr().err
