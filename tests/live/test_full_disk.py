"""No space left: a daemon refuses a client, or does not start, and says why. It never dies of it."""

from __future__ import annotations

import shutil

import pytest

import vsync
from tests.live.disks import fill, small_disk
from tests.live.helpers import configuration, run, vsyncd
from tests.waiting import until
from vsync.errors import NotConnected
from vsync.testing.local_cluster import free_ports

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture
def file(tmp_path):
    """The configuration of a single node."""
    return configuration(tmp_path / "a", [(1, "a", f"127.0.0.1:{free_ports(1)[0]}")], "a")


@pytest.fixture
def small(tmp_path):
    with small_disk(tmp_path / "small") as folder:
        yield folder


def test_no_room_for_the_lease_of_a_client(file, small):
    file.write_text(file.read_text().replace("[daemon]", f'[daemon]\nruntime_dir = "{small}"'))
    with vsyncd(file) as (process, log):
        until(lambda: " ready " in log.read_text(), "a daemon that is ready")
        with vsync.connect(f"{file}.sock") as before:
            filling = fill(small)
            with pytest.raises(NotConnected, match=r"lease file cannot be created in .*No space left"):
                vsync.connect(f"{file}.sock")
            assert before.status()
            filling.unlink()
            with vsync.connect(f"{file}.sock") as after:
                assert after.status()
        assert process.poll() is None


@pytest.mark.parametrize("used", [False, True], ids=["for the first time", "again"])
def test_no_room_for_the_state(file, small, used):
    state = small / "state"
    if used:
        with vsyncd(file, "--state-dir", str(state)) as (process, log):
            until(lambda: " ready " in log.read_text(), "a daemon that is ready")
            process.terminate()
            process.wait(20)
        shutil.rmtree(state / "flight", ignore_errors=True)
    fill(small)
    done = run("vsync.daemon", "--config", file, "--state-dir", state)
    assert done.returncode == 1
    (line,) = done.stderr.splitlines()
    assert line.startswith((f"vsyncd: state directory {state} ", f"vsyncd: state directory {state}: file "))
    assert "No space left on device" in line
