"""``vsync restore`` on several machines, and behind address translation."""

import subprocess
import sys

import pytest

from tests.machines.rig import MARKS

pytestmark = [pytest.mark.long, *MARKS]
RESTORE = "vsync restore ../saved --yes --dir DIR"

#: Runs ``vsync``, which waits for a line before it first starts the daemon.
PAUSED = """
import sys
from vsync.cli import run
from vsync.cluster.setup.service import Daemon
start = Daemon.start
def paused(*args, **more):
    print("paused", flush=True)
    sys.stdin.readline()
    start(*args, **more)
Daemon.start = paused
run(sys.argv[2:])
"""


def back_up_and_lose(machines, keep_config=False):
    machines[0].must("vsync backup ../saved")
    for machine in machines:
        machine.power_off()
        machine.wipe(keep_config)
        machine.power_on()
    return machines


@pytest.mark.parametrize("course", ["continued", "repeated", "repeated after a boot"])
def test_a_restore_withdraws_if_another_host_has_restored_meanwhile(rig, course):
    a, b = back_up_and_lose(rig.cluster("ab"), keep_config=True)
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
    with a.spawn(f"{sys.executable} -c '{PAUSED}' {RESTORE}", **pipes) as slower:
        assert "paused\n" in slower.stdout
        invitation = b.must(RESTORE).out.splitlines()[0]
        if course == "continued":
            said = slower.communicate("\n", 120)[0]
        else:
            a.power_off()
            a.power_on()
            assert course == "repeated" or a.boot()
            said = a.run(RESTORE).said
    assert not a.has_daemon()
    assert "responds at 10.0.0.2:7410" in said
    assert a.run("vsync start --dir DIR").code == 1
    assert (a.dir / "vsyncd.toml").exists()
    a.must(f"{invitation} --dir DIR")
    b.must(RESTORE)  # a member at an address of the backup is no obstacle
    rig.together([a, b])


def test_a_finished_restore_is_neither_restarted_nor_deleted_beside_a_second_one(rig):
    a, b = back_up_and_lose(rig.cluster("ab"))
    a.must(RESTORE)
    a.must("vsync stop --force --dir DIR")
    b.must(RESTORE)
    assert "responds at 10.0.0.2:7410" in a.run(RESTORE).said
    assert not a.has_daemon()
    b.power_off()
    a.must("vsync start --dir DIR")


@pytest.mark.parametrize("option", ["--listen 0.0.0.0", ""], ids=["option", "kept file"])
def test_restore_takes_a_translated_address(rig, option):
    """The node also answers at its address in the backup, and must not take itself for a second cluster."""
    (a,) = back_up_and_lose(rig.cluster("a", "--address 10.0.0.1 --listen 0.0.0.0"), keep_config=not option)
    a.must(f"{RESTORE} --address 10.0.0.77 {option}")
    assert a.status()["nodes"][0]["address"] == "10.0.0.77:7410"
