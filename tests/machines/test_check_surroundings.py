"""Faults that the network and other programs cause: ``vsync check`` names them, and its remedy cures them."""

import contextlib
import shlex
import subprocess

import pytest

from tests.machines.advice import findings, follow, healthy, steps_of
from tests.machines.incidents import diagnosed, open_firewall, stop
from tests.machines.rig import MARKS, Rig, eventually

pytestmark = [pytest.mark.long, *MARKS]

DAEMON = "$(cat DIR/state/lock)"
LEAK = """
import contextlib, vsync
kept = []
with contextlib.suppress(vsync.NotConnected):
    while True:
        kept.append(vsync.connect())
"""


@pytest.fixture
def rig():
    with Rig(forks=True) as rig:
        yield rig
        print(rig.report(log_bytes=200))


@contextlib.contextmanager
def program(machine, source):
    """Run Python code, and keep its process. Yields a function that ends it."""
    source += "\nprint(flush=True); open(0).read()"
    with machine.spawn(f"python -c {shlex.quote(source)}", stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        assert child.stdout.readline()
        yield lambda host: child.communicate()


def codes(machine):
    return [row["code"] for row in findings(machine)]


@pytest.mark.timing
def test_a_switch_port_drops_large_packets(rig):
    a, b = rig.cluster("ab")
    for machine in (a, b):
        machine.must("ip link set e0 gso_max_segs 1")  # offloaded segments would pass a virtual port of any MTU
    rig.switch.ip(f"link set {b.port} mtu 1000")
    found = diagnosed(a, "small_packets_only", "warning", "no large ones")
    follow(a, found, hands={"repair_network": lambda host: rig.switch.ip(f"link set {b.port} mtu 1500")})
    healthy([a, b])


def test_another_machine_takes_the_address(rig):
    (a, b), printer = rig.cluster("ab"), rig.add("printer")
    hardware = "02:00:0a:00:00:03"
    printer.must(f"ip address add {b.address}/24 dev e0")
    a.must(f"ip neighbour replace {b.address} lladdr {hardware} dev e0")  # the printer wins every ARP race

    def unplug(host):
        printer.power_off()
        a.must(f"ip neighbour del {b.address} dev e0")

    found = diagnosed(b, "address_taken", "critical", hardware)
    assert eventually(lambda: b.status()["key_store"]["join_ports"], 60)  # no override is offered before that
    assert not any(steps_of(row, "gone") for row in findings(b))
    assert "address_taken" not in codes(a)
    b.must(f"ip route add 10.9.0.0/16 via {printer.address}")
    b.must(f"ip neighbour replace {printer.address} lladdr {hardware} dev e0")
    assert "address_taken" not in codes(b), "a router may answer for any address"
    follow(b, found, hands={"free_address": unplug})
    healthy([a, b])


def test_a_route_diverts_the_packets_for_one_node(rig):
    a, b, c = rig.cluster()
    c.must("ip link add docker0 up type bridge && ip route add 10.0.0.0/31 dev docker0")
    diagnosed(c, "route_diverted", "warning", "for a at 10.0.0.1 to docker0 instead of e0")
    diagnosed(b, "path_broken", "warning", "a and c")
    assert eventually(lambda: b.status()["key_store"]["join_ports"], 60)
    assert not {"ring_port_closed", "route_diverted", "route_missing"} & {*codes(a), *codes(b)}
    for kind in ("blackhole", "unreachable", "prohibit"):
        c.must(f"ip route replace {kind} 10.0.0.0/31")
        diagnosed(c, "route_missing", "warning", "to a at 10.0.0.1")
    c.must("ip route add default dev docker0 table 7 && ip rule add to 10.0.0.1 table 7")  # as a VPN does
    c.must("ip route del 10.0.0.0/31")
    found = diagnosed(c, "route_diverted", "warning", "docker0")
    follow(c, found, hands={"repair_route": lambda host: host.must("ip route flush table 7")})
    healthy([a, b, c])


@pytest.mark.timing
def test_a_cable_loses_packets(rig):
    a, b, c = rig.cluster()
    c.firewall("numgen random mod 100 < 30")
    found = diagnosed(a, "packet_loss", "warning", "the host of c")
    follow(a, found, hands={"repair_network": lambda host: open_firewall(c)})
    healthy([a, b, c])


def test_a_signal_has_stopped_the_daemon(rig):
    (a,) = rig.cluster("a")
    a.must(f"kill -STOP {DAEMON}")
    follow(a, diagnosed(a, "daemon_stopped", "critical", "SIGSTOP"))
    healthy([a])


def test_a_deleted_socket_needs_no_remedy(rig):
    (a,) = rig.cluster("a")
    a.must("rm DIR/vsyncd.sock DIR/vsyncd.sock.why")
    healthy([a])


def test_another_program_takes_the_port(rig):
    (a,) = rig.cluster("a")
    stop(a)
    with program(a, "import socket; kept = socket.create_server(('', 7410))") as end:
        follow(a, diagnosed(a, "start_port_in_use", "critical", "7410"), hands={"free_port": end})
    healthy([a])


def test_a_program_leaks_connections(rig):
    (a,) = rig.cluster("a")
    a.must(f"prlimit --nofile=256 --pid {DAEMON}")
    with program(a, LEAK) as end:
        found = diagnosed(a, "daemon_no_descriptors", "critical", "file descriptors")
        assert "stop some clients" in found["remedy"]
        follow(a, found, hands={"look": end})
    healthy([a])


def test_an_unknown_key_is_written_to_the_file_of_a_running_daemon(rig):
    (a,) = rig.cluster("a")
    config = a.dir / "vsyncd.toml"
    good = config.read_text()
    config.write_text(f"{good}\n[log]\nlevle = 'debug'\n")
    found = diagnosed(a, "file_unusable", "warning", "log: unknown key")
    assert found["cause"].count("cluster,") == 1
    assert codes(a) == ["file_unusable"]
    follow(a, found, hands={"edit_file": lambda host: config.write_text(good)})
    healthy([a])


def test_the_state_directory_of_a_running_daemon_is_emptied(rig):
    a, b, c = rig.cluster()
    c.must("rm -rf DIR/state/*")
    follow(c, diagnosed(c, "files_deleted", "critical", "still running"))
    healthy([a, b, c])
