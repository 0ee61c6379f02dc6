"""Faults of one host in a managed cluster: ``vsync check`` names the cause, and its printed remedy cures it."""

import json
import sys

import pytest

from tests.machines.advice import findings, follow, heal, healthy
from tests.machines.incidents import diagnosed, stop, wait_for_members
from tests.machines.rig import MARKS, Machine, Rig, eventually

pytestmark = [pytest.mark.long, *MARKS]

CLOCK_AHEAD = """
import runpy, time
true_ns = time.time_ns
time.time_ns = lambda: true_ns() + 7300 * 10**9
time.time = lambda: time.time_ns() / 1e9
runpy.run_module("vsync.daemon", run_name="__main__")
"""
OLDER_RELEASE = """
import runpy, vsync
vsync.__version__ = "0.6.0"
runpy.run_module("vsync.daemon", run_name="__main__")
"""
LISTENER = """
import os, socket, time
with socket.create_server(("", 7410)), open("listens", "w"):
    while os.path.exists("listens"):
        time.sleep(0.1)
"""


@pytest.fixture(scope="module")
def shared():
    with Rig(forks=True) as rig:
        yield rig.cluster()


@pytest.fixture
def hosts(shared):
    """The tests share one cluster, as each of them ends with a healthy one."""
    rig = shared[0].rig
    rig.transcript.clear()
    rig.together(shared)
    yield shared
    print(rig.report())


def python(machine, program, arguments=""):
    (machine.disk / "program.py").write_text(program)
    return machine.spawn(f"exec {sys.executable} program.py {arguments}")


def test_stopped_node(hosts):
    a, _, c = hosts
    stop(c)
    diagnosed(c, "stopped", "critical", "vsyncd is stopped")
    assert f"on c: vsync start --dir {c.dir}" in c.run("vsync check").said, "the socket leads to the files"
    follow(a, diagnosed(a, "absent_left", "warning", "c, left gracefully"))
    healthy(hosts)


def test_host_off_after_a_power_loss(hosts):
    a, _, c = hosts
    c.power_off()
    follow(
        a,
        diagnosed(a, "absent_silent", "warning", "c, not heard"),
        hands={"power_on": Machine.power_on},
        strict=False,
    )
    follow(c, diagnosed(c, "stopped", "critical", "without a graceful stop"))
    healthy(hosts)


def test_full_disk(hosts):
    a, _, c = hosts
    fill, hands = "cat /dev/zero > DIR/state/filling", {"free_space": lambda at: at.must("rm DIR/state/filling")}
    stop(c)
    c.must("cp -a DIR/state kept; mount -t tmpfs -o size=2m tmpfs DIR/state && cp -aT kept DIR/state")
    c.run(fill)
    assert not c.boot()
    follow(c, diagnosed(c, "start_disk_full", "critical", "is full"), hands=hands)
    c.rig.together(hosts)
    c.run(fill)
    follow(a, diagnosed(a, "disk_full", "warning", "c's state directory is full"), hands=hands)
    healthy(hosts)
    stop(c)
    c.must("cp -aT DIR/state kept && umount DIR/state && cp -aT kept DIR/state && vsync start --dir DIR")


def test_disk_without_inodes(hosts):
    a, _, c = hosts
    fill = "mkdir DIR/state/many; cd DIR/state/many; seq 200 | xargs touch"
    hands = {"free_space": lambda at: at.must("rm -r DIR/state/many")}
    stop(c)
    c.must("cp -a DIR/state copy; mount -t tmpfs -o nr_inodes=100 tmpfs DIR/state && cp -aT copy DIR/state")
    c.run(fill)
    follow(c, diagnosed(c, "start_disk_full", "critical", "inodes"), hands=hands)
    c.run(fill)
    follow(a, diagnosed(a, "disk_no_inodes", "warning", "c's state directory"), hands=hands)
    healthy(hosts)
    stop(c)
    c.must("cp -aT DIR/state copy && umount DIR/state && cp -aT copy DIR/state && vsync start --dir DIR")


def test_full_runtime_directory(hosts):
    a, _, c = hosts
    file, fill = c.dir / "vsyncd.toml", "cat /dev/zero > run/filling"
    usual, hands = file.read_text(), {"free_space": lambda at: at.must("rm run/filling")}
    stop(c)
    c.must("mkdir run && mount -t tmpfs -o size=1m tmpfs run")
    file.write_text(usual.replace("[daemon]", f'[daemon]\nruntime_dir = "{c.disk}/run"'))
    c.run(fill)
    follow(c, diagnosed(c, "start_runtime_full", "critical", "/run is full"), hands=hands)
    c.run(fill)
    diagnosed(a, "runtime_full", "warning", "c's runtime directory")
    follow(c, diagnosed(c, "daemon_runtime_full", "critical", "/run/"), hands=hands)
    assert eventually(lambda: not findings(a) and not findings(c), 60)
    stop(c)
    file.write_text(usual)
    c.must("umount run && vsync start --dir DIR")


def test_a_vote_that_an_interrupted_leave_has_given_up(hosts):
    a, b, c = hosts
    c.must("vsync nodes set c --votes 0")  # the first step of vsync leave
    found = diagnosed(c, "quorum_at_risk", "warning", "if a or b failed")
    assert b.run("vsync stop --dir DIR").code == 1
    assert json.loads(b.must("vsync stop --force --json --dir DIR").out)["quorum_lost"]
    assert eventually(lambda: not a.is_primary(), 60)
    b.must("vsync start --dir DIR")
    c.rig.together(hosts)
    follow(c, found)
    healthy(hosts)
    assert not json.loads(b.must("vsync stop --json --dir DIR").out)["quorum_lost"]
    b.must("vsync start --dir DIR")


def test_a_newer_release_is_installed_but_not_running(hosts):
    c = hosts[2]
    stop(c)
    python(c, OLDER_RELEASE, "--config DIR/vsyncd.toml")
    follow(c, diagnosed(c, "restart_pending", "warning", "still runs 0.6.0"))
    healthy(hosts)


def test_read_only_disk(hosts):
    c = hosts[2]
    stop(c)
    c.must("mount --bind -o ro DIR/state DIR/state")
    assert not c.boot()
    found = diagnosed(c, "start_disk_read_only", "critical", "is read-only")
    follow(c, found, hands={"repair_disk": lambda at: at.must("umount DIR/state")})
    healthy(hosts)


def test_disk_turns_read_only_under_the_daemon(hosts):
    a, _, c = hosts
    c.must("mount --bind -o ro DIR/state DIR/state")
    found = diagnosed(a, "disk_unwritable", "warning", "c cannot write")
    follow(a, found, hands={"repair_disk": lambda at: at.must("umount DIR/state")})
    healthy(hosts)


def test_lost_disk(hosts):
    c = hosts[2]
    stop(c)
    c.wipe(keep_config=True)
    follow(c, diagnosed(c, "disk_lost", "critical", "has lost its disk"))
    healthy(hosts)


@pytest.mark.parametrize("file", ["record", "key_store/present"])
def test_damaged_disk(hosts, file):
    c = hosts[2]
    stop(c)
    path = c.dir / "state" / file
    path.write_bytes(b"x" * path.stat().st_size)
    follow(c, diagnosed(c, "disk_damaged", "critical", "corrupt"))
    healthy(hosts)


def test_mistake_in_the_configuration(hosts):
    c = hosts[2]
    file = c.dir / "vsyncd.toml"
    right = file.read_text()
    file.write_text(f"{right}\n[timing]\ntokn_ms = 1000\n")
    diagnosed(c, "file_unusable", "warning", "tokn_ms")
    c.kill_daemon()
    follow(
        c,
        diagnosed(c, "start_bad_file", "critical", "tokn_ms"),
        hands={"edit_file": lambda _: file.write_text(right)},
    )
    healthy(hosts)


def test_port_in_use(hosts):
    c = hosts[2]
    stop(c)
    other = python(c, LISTENER)
    assert eventually((c.disk / "listens").exists, 60)

    def end_other_program(at):
        (at.disk / "listens").unlink()
        other.wait(60)

    follow(c, diagnosed(c, "start_port_in_use", "critical", "7410"), hands={"free_port": end_other_program})
    healthy(hosts)


def test_socket_changed_in_the_file(hosts):
    c = hosts[2]
    move_socket = "sed -i s/{}.sock/{}.sock/ DIR/vsyncd.toml"
    for names in (("vsyncd", "other"), ("other", "vsyncd")):
        c.must(move_socket.format(*names))
        follow(c, diagnosed(c, "socket_missing", "critical", "a different socket"))
    healthy(hosts)


def test_configuration_deleted(hosts):
    c = hosts[2]
    stop(c)
    c.must("rm DIR/vsyncd.toml")
    follow(c, diagnosed(c, "setup_unfinished", "critical", "vsyncd.toml is missing"))
    healthy(hosts)


def test_clock_ahead(hosts):
    """Imitated: only the daemon's clock is shifted, so a restart stands for setting it."""
    a, _, c = hosts
    stop(c)
    python(c, CLOCK_AHEAD, "--config DIR/vsyncd.toml")
    found = diagnosed(a, "clock_differs", "warning", "the clock of c is 2 h ahead")
    follow(
        a, found, hands={"set_clock": lambda at: at.must("vsync stop --force --dir DIR && vsync start --dir DIR")}
    )
    healthy(hosts)


def test_clone(hosts):
    clone = hosts[2].clone("d")
    clone.boot()
    follow(clone, diagnosed(clone, "cloned", "critical", "the files of c, which runs on another host"))
    assert [row["code"] for row in findings(clone)] == ["not_a_node"]
    clone.power_off()
    healthy(hosts)


@pytest.mark.parametrize("running", [True, False], ids=["running", "stopped"])
def test_missed_rotation(hosts, running):
    a, _, c = hosts
    stop(c)
    a.must("vsync keys rotate --force")
    if running:
        c.boot()
        diagnosed(a, "missed_key", "warning", "c is absent: it has missed a change of the cluster key")
    found = diagnosed(c, "missed_key", "critical", "missed a change of the cluster key")
    assert findings(c)[0]["code"] == "missed_key"
    assert "key file" not in "".join(at.run("vsync check; vsync status").said + at.log() for at in (a, c))
    follow(c, found)
    healthy(hosts)


def test_removed_node(hosts):
    a, _, c = hosts
    stop(c)
    a.must("vsync nodes remove c --yes")
    diagnosed(c, "removed", "critical", "removed from the cluster")
    c.boot()
    assert eventually(lambda: c.status()["services"]["nodes"]["outside"], 60)
    said = "".join(at.run("vsync check; vsync status; vsync nodes").said + at.log() for at in (a, c))
    assert "nodes add" not in said
    follow(c, diagnosed(c, "removed", "critical", "removed from the cluster"))
    healthy(hosts)


def test_nodes_add_brings_back_a_removed_node_and_warns_of_an_absent_voter(hosts):
    a, _, c = hosts
    number = c.status()["node"]["id"]
    a.must("vsync nodes remove c --yes")
    added = a.must(f"vsync nodes add c {c.address}:7410")
    assert "run vsync nodes remove c, and then vsync invite" in added.err
    a.must("vsync nodes remove c --yes")
    a.must(f"vsync nodes add c {c.address}:7410 --id {number}")
    healthy(hosts)


def test_removed_node_after_a_rotation(hosts):
    a, _, c = hosts
    stop(c)
    a.must("vsync nodes remove c --yes && vsync keys rotate")
    diagnosed(c, "removed", "critical", "c was removed from the cluster")
    c.boot()
    found = diagnosed(c, "removed", "critical", "c was removed from the cluster")
    assert [row["code"] for row in findings(c)] == ["removed"]
    follow(c, found)
    healthy(hosts)


def test_several_faults_at_once(hosts):
    _, b, c = hosts
    stop(b)
    c.kill_daemon()
    c.wipe()
    heal(hosts)


def test_one_address_changed(hosts):
    a, _, c = hosts
    c.renumber("10.0.0.33")
    wait_for_members(a, "ab")
    follow(c, diagnosed(c, "address_lost", "critical", "no longer has the address 10.0.0.3"), "moved")
    healthy(hosts)


def test_all_addresses_changed(hosts):
    for machine in hosts:
        machine.power_off()
    for machine in hosts:
        machine.renumber(f"10.0.9.{machine.number}")
        machine.power_on()
    a, b, _ = hosts
    b.boot()
    diagnosed(b, "address_lost", "critical", "no longer has the address 10.0.0.2")
    follow(a, diagnosed(a, "address_lost", "critical", "no longer has the address 10.0.0.1"), "all_moved")
    healthy(hosts)


def test_two_nodes_have_moved_without_a_quorum_and_the_third_was_not_told(hosts):
    a, b, c = hosts
    for machine in (b, c):
        machine.renumber(f"10.0.8.{machine.number}")
    wait_for_members(a, "a")
    for machine in (b, c):
        machine.must(f"vsync move --address {machine.address} --dir DIR")
    diagnosed(a, "other_address", "warning", "connects from 10.0.8.")
    heal(hosts, lambda machine, found: "moved")
    healthy(hosts)
