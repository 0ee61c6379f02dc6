"""Twenty incidents: each is staged, the commands print the quoted words, and the remedy helps.

Each cluster is set up with ``vsync init`` and ``vsync join``. The output is compared with the page, apart from
times, process ids, counts of open files and the path of the node's directory. ``pytest -s`` shows it.
"""

import contextlib
import json
import os
import re
import shutil

import pytest

import dlm
import vsync
from tests.live.strangers import as_nobody
from tests.machines.advice import finding, findings, follow, healthy, steps_of
from tests.machines.incidents import open_firewall, stop
from tests.machines.rig import MARKS, ROOT, Machine, Rig, eventually
from tests.transcripts import assert_well_formed, commands, says

pytestmark = [pytest.mark.long, *MARKS]

PATIENCE_S = 90
DAEMON = "$(cat DIR/state/lock)"
LISTENER = """
import os, socket, time
with socket.create_server(("", 7410)), open("listens", "w"):
    while os.path.exists("listens"):
        time.sleep(0.1)
"""
HOLDER = """
import dlm, os, pathlib, signal, sys
locks = dlm.connect(name="holder")
held = locks.acquire(sys.argv[1])
pathlib.Path("holder.pid").write_text(str(os.getpid()))
pathlib.Path("holds").touch()
signal.pause()
"""
CLOCK_AHEAD = """
import runpy, time
true_ns = time.time_ns
time.time_ns = lambda: true_ns() + 11_100 * 10**9
time.time = lambda: time.time_ns() / 1e9
runpy.run_module("vsync.daemon", run_name="__main__")
"""
FENCING = '\n[dlm.fencing.{}]\nagent = "{}"\ntimeout_s = 1\nretries = 0\n'


def sections():
    """Return the commands of each incident, by the name of its test."""
    page = (ROOT / "tests/machines/incidents.md").read_text()
    found = re.findall(r"^### (.*?)\n(.*?)(?=^##|\Z)", page, re.DOTALL | re.MULTILINE)
    return {f"test_{title.lower().replace(' ', '_')}": commands(text) for title, text in found}


def wait_for_output(machine, line, quoted):
    printed = []

    def matches():
        done = machine.run(line)
        printed.append(done.out.replace(str(machine.dir), "/srv/vsync"))
        if line.startswith("vsync check"):
            assert_well_formed(printed[-1], done.code)
        return says(printed[-1], quoted)

    assert eventually(matches, PATIENCE_S), printed[-1]
    print(f"{machine.name}# {line}\n{printed[-1]}")


@pytest.fixture
def rig():
    with Rig(forks=True, sequential_joins=True) as rig:  # findings list nodes by their ids
        yield rig


@pytest.fixture
def as_on_the_page(request, rig):
    """Waits until each command prints what the section with the test's name quotes."""

    def compare():
        for host, line, quoted in sections()[request.node.name]:
            wait_for_output(rig[host], line, quoted)

    return compare


def cured(hosts):
    healthy(hosts)
    assert eventually(lambda: not any(map(findings, hosts)), PATIENCE_S)


def python(machine, program, arguments=""):
    (machine.disk / "program.py").write_text(program)
    return machine.spawn(f"python program.py {arguments} & wait")  # nsenter would pause together with its child


def restart(machine):
    stop(machine)
    assert machine.boot()


def test_unplugged_cable(rig, as_on_the_page):
    a, _, c = hosts = rig.cluster()
    rig.switch.ip("link add spare up type bridge")
    for host in hosts:
        host.add_cable("spare", f"10.1.0.{host.number}")
    a.must("vsync nodes add-link a=10.1.0.1:7410 b=10.1.0.2:7410 c=10.1.0.3:7410")
    cured(hosts)
    rig.switch.ip(f"link set {c.port} down")
    as_on_the_page()
    rig.switch.ip(f"link set {c.port} up")
    cured(hosts)


def test_network_partition(rig, as_on_the_page):
    hosts = rig.cluster("abcde")
    rig.partition(hosts[3:])
    as_on_the_page()
    rig.reconnect()
    cured(hosts)


def test_one_broken_path(rig, as_on_the_page):
    a, _, c = hosts = rig.cluster()
    a.firewall(f"ip saddr {c.address}")
    c.firewall(f"ip saddr {a.address}")
    as_on_the_page()
    open_firewall(a)
    open_firewall(c)
    cured(hosts)


def test_loss_in_one_direction(rig, as_on_the_page):
    a, _, c = hosts = rig.cluster(options="--transport udp")
    c.firewall(f"ip saddr {a.address}")
    as_on_the_page()
    open_firewall(c)
    cured(hosts)


def test_missed_key_rotation(rig, as_on_the_page):
    a, _, c = hosts = rig.cluster()
    stop(c)
    a.must("vsync keys rotate --force")
    c.boot()
    as_on_the_page()
    follow(a, finding(a, "missed_key"))
    cured(hosts)


def test_second_cluster_on_a_rebuilt_host(rig, as_on_the_page):
    a, _, c = hosts = rig.cluster()
    c.power_off()
    c.wipe()
    c.power_on()
    c.must("vsync init --force --dir DIR")
    as_on_the_page()
    follow(a, finding(a, "foreign_cluster"))
    cured(hosts)


def test_cloned_host(rig, as_on_the_page):
    hosts = rig.cluster()
    clone = rig["c"].clone("d")
    clone.boot()
    as_on_the_page()
    follow(clone, finding(clone, "cloned"))
    assert not clone.has_daemon()
    cured(hosts)


@contextlib.contextmanager
def wrong_file(machine, old, new):
    """The node restarts with a changed configuration file, and afterwards with the right one."""
    file = machine.dir / "vsyncd.toml"
    right = file.read_text()
    file.write_text(right.replace(old, new))
    restart(machine)
    yield
    file.write_text(right)
    restart(machine)


@pytest.mark.timing
def test_mismatched_timers(rig, as_on_the_page):
    hosts = rig.cluster()
    with wrong_file(rig["c"], "[daemon]", "[timing]\ntoken_ms = 1500\n[daemon]"):
        as_on_the_page()
    cured(hosts)


def test_wrong_transport(rig, as_on_the_page):
    hosts = rig.cluster()
    with wrong_file(rig["c"], 'transport = "zmq"', 'transport = "udp"'):
        as_on_the_page()
    cured(hosts)


def test_port_in_use(rig, as_on_the_page):
    _, _, c = hosts = rig.cluster()
    stop(c)
    other = python(c, LISTENER)
    assert eventually((c.disk / "listens").exists, PATIENCE_S)
    assert not c.boot()
    as_on_the_page()

    def free_port(host):
        (host.disk / "listens").unlink()
        other.wait(PATIENCE_S)

    follow(c, finding(c, "start_port_in_use"), hands={"free_port": free_port})
    cured(hosts)


def test_disk_full(rig, as_on_the_page):
    _, _, c = hosts = rig.cluster()
    stop(c)
    c.must("cp -a DIR/state copy && mount -t tmpfs -o size=2m tmpfs DIR/state && cp -aT copy DIR/state")
    assert c.boot()
    rig.together(hosts)
    c.run("cat /dev/zero > DIR/state/filling")
    as_on_the_page()
    c.must("rm DIR/state/filling")
    cured(hosts)


@pytest.mark.skipif(not shutil.which("bindfs"), reason="bindfs is not installed")
def test_disk_hung(rig, as_on_the_page):
    """Imitated: the disk is a FUSE file system whose server is stopped. The write really blocks in the kernel."""
    _, b, c = hosts = rig.cluster()
    stop(c)
    c.must("mv DIR/state behind && mkdir DIR/state")
    server = c.spawn("bindfs -f behind DIR/state 2> bindfs.log & echo $! > bindfs.pid; wait")
    assert eventually(lambda: server.poll() is not None or not c.run("mountpoint DIR/state").code, PATIENCE_S)
    if server.poll() is not None:
        pytest.skip(f"FUSE cannot be used here: {(c.disk / 'bindfs.log').read_text()}")
    assert c.boot()
    rig.together(hosts)
    c.must("kill -STOP $(cat bindfs.pid)")
    restart(b)  # a node writes when the view changes
    as_on_the_page()
    c.must("kill -CONT $(cat bindfs.pid)")
    cured(hosts)


@pytest.mark.timing
def test_stopped_daemon(rig, as_on_the_page):
    a, _, c = hosts = rig.cluster()
    c.must(f"kill -STOP {DAEMON}")
    as_on_the_page()
    follow(c, finding(c, "daemon_stopped"))
    cured(hosts)
    assert eventually(lambda: "c stalled for" in a.run("vsync check").said, PATIENCE_S)


def test_out_of_file_descriptors(rig, as_on_the_page):
    _, _, c = hosts = rig.cluster()
    rig.folder.chmod(0o755)
    c.must(f"prlimit --nofile=256: --pid {DAEMON}")
    with contextlib.ExitStack() as clients:
        with as_nobody(), pytest.raises(vsync.NotConnected, match="too few file descriptors"):
            while True:
                clients.enter_context(vsync.connect(c.url))
        as_on_the_page()
        c.must(f"prlimit --nofile=1024: --pid {DAEMON}")
        cured(hosts)


def test_clock_ahead(rig, as_on_the_page):
    """Imitated: only the daemon's clock is shifted, so a restart stands for setting it."""
    _, _, c = hosts = rig.cluster()
    stop(c)
    python(c, CLOCK_AHEAD, "--config DIR/vsyncd.toml")
    as_on_the_page()
    stop(c)
    (c.dir / "state/incarnation").unlink()  # the worst case: the next incarnation is lower than the last
    assert c.boot()
    cured(hosts)


def test_power_loss(rig, as_on_the_page):
    """Imitated: the cable is pulled and all processes are killed; the disk loses nothing."""
    a, _, c = hosts = rig.cluster()
    c.power_off()
    as_on_the_page()
    follow(a, finding(a, "absent_silent"), hands={"power_on": Machine.boot}, strict=False)
    cured(hosts)


def test_no_quorum(rig, as_on_the_page):
    a, b, c = hosts = rig.cluster()
    stop(b)
    rig.together([a, c])
    c.kill_daemon()
    as_on_the_page()
    follow(a, finding(a, "absent_left"))
    follow(a, finding(a, "absent_died"))
    cured(hosts)


def hold(machine, name):
    python(machine, HOLDER, name)
    assert eventually((machine.disk / "holds").exists, PATIENCE_S)


def confirm(machine, code, when, answer):
    """Run the command of a remedy with a terminal as its input, because it asks its question only there."""
    found = json.loads(machine.run("vsync check --json --max-wait 1").out)["findings"]
    (step,) = (step for row in found if row["code"] == code for step in steps_of(row, when))
    keyboard, terminal = os.openpty()
    try:
        os.write(keyboard, f"{answer}\n".encode())
        machine.rig[step["host"]].must(f"{step['command']} < {os.ttyname(terminal)}")
    finally:
        os.close(keyboard)
        os.close(terminal)


def test_stuck_client(rig, as_on_the_page):
    a, b, c = hosts = rig.cluster()
    hold(c, "backup")
    c.must("kill -STOP $(cat holder.pid)")
    waiter = b.spawn("dlm run backup -- true")
    as_on_the_page()
    confirm(a, "long_wait", "stuck", "y")
    assert waiter.wait(PATIENCE_S) == 0
    cured(hosts)


def test_deadlock_of_two_scripts(rig, as_on_the_page):
    def script(host, first, second):
        inner = f"cd {rig.folder}; touch {first}; until [ -e {second} ]; do sleep 0.1; done"
        return host.spawn(f"dlm run {first} -- sh -c '{inner}; dlm run {second} -- true' 2>> {b.disk}/jobs.log")

    a, b, _ = rig.cluster()
    older = script(a, "db", "files")
    assert eventually((rig.folder / "db").exists, PATIENCE_S)
    younger = script(b, "files", "db")
    assert [each.wait(PATIENCE_S) for each in (older, younger)].count(0) == 1
    as_on_the_page()
    assert [each.wait(PATIENCE_S) for each in [script(host, "db", "files") for host in (a, b)]] == [0, 0]


def test_unanswered_stonith(rig, as_on_the_page):
    """Imitated: the power loss as in ``test_power_loss``; the agent is a script that sleeps."""
    a, _, c = hosts = rig.cluster()
    agent = rig.folder / "fence_silent"
    agent.write_text("#!/bin/sh\nexec sleep 10\n")
    agent.chmod(0o755)
    for host in hosts:
        with (host.dir / "vsyncd.toml").open("a") as file:
            file.write("[dlm.lockspace.default]\nfencing = true" + "".join(FENCING.format(n, agent) for n in "abc"))
        restart(host)
        rig.together(hosts)
    a.must("dlm space set default --fencing")
    hold(c, "journal")
    with dlm.connect(a.url) as locks:
        c.power_off()
        as_on_the_page()
        confirm(a, "waits_for_fencing", "down", "c")
        locks.acquire("journal", timeout=PATIENCE_S).release()
    assert c.boot()
    cured(hosts)


def test_the_page_has_twenty_incidents_with_two_commands_at_most():
    assert len(sections()) == 20
    for name, quoted in sections().items():
        assert name in globals()
        assert 1 <= len(quoted) <= 2
        assert not any(says("OK: a is in a view of 3 of 3 nodes", output) for _, _, output in quoted)
