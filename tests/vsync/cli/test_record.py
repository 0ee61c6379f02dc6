"""Recordings contain names and values, so only their owner may read them."""

import pytest

import dlm.cli
import vsync.cli
from tests.vsync.running import alone
from vsync.transport.memory import MemoryHub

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
