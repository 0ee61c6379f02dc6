"""``vsync up`` where a host needs its own network or disk: new addresses, clones, a full disk, and the secret."""

import base64
import subprocess
import sys
import tarfile

import pytest

from tests.machines import advice
from tests.machines.rig import MARKS, eventually
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.keystore.join_secret import read_secret
from vsync.cluster.management.certificates import seeker_secret

pytestmark = [pytest.mark.long, *MARKS]

#: Writes all frames of the machine's own interface to the standard output.
CAPTURE = """
import os, socket
frames = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
frames.bind(("e0", 0))
os.write(1, b"ready")
while True:
    os.write(1, frames.recv(1 << 17))
"""


def stored(machine):
    return Folder(machine.dir / "state").read()


def settled(rig, machines):
    """Wait until exactly these machines are the nodes, at their current addresses, and all of them vote."""
    wanted = sorted((f"{machine.address}:7410", 1) for machine in machines)

    def listed():
        return sorted((row["address"], row["votes"]) for row in machines[0].status().get("nodes", ()))

    assert eventually(lambda: listed() == wanted, 90), listed()
    rig.together(machines)


@pytest.mark.alone  # a stall of the machine would also change the view
def test_a_node_returns_at_a_new_address_and_its_old_copy_is_retired(rig):
    a, b, c = rig.founded()
    node = stored(c).node
    c.power_off()
    old = c.clone("old", c.address)
    c.renumber("10.0.0.50")
    rig.together([a, b])
    b.power_off()
    assert not c.boot()  # a is not primary without it
    assert eventually(lambda: "majority" in c.why_waiting(), 60)
    assert a.members() != ["a", "c"]
    assert b.boot()
    settled(rig, [a, b, c])
    assert stored(c).node == node

    old.boot()  # as a second copy of a machine image would
    settled(rig, [a, b, c, old])
    assert (stored(c).node, stored(old).node) == (node, 4)


def test_a_running_node_follows_its_address_also_to_that_of_a_dead_node(rig):
    a, b, c, d, e = rig.founded("abcde", "--remove-after 5s")
    pid = c.answer()["pid"]
    c.renumber("10.0.0.50")
    settled(rig, [a, b, c, d, e])
    d.power_off()
    c.renumber(d.address)
    settled(rig, [a, b, c, e])
    assert c.answer()["pid"] == pid


def test_a_clone_joins_as_a_new_node_and_its_original_keeps_its_place(rig):
    a, b, c = rig.founded()
    before = c.answer()["node"]
    copy = c.clone("copy")
    copy.boot()
    settled(rig, [a, b, c, copy])
    assert c.answer()["node"] == before
    assert stored(copy).node == 4


def test_the_advice_of_check_moves_a_cluster_whose_hosts_all_have_new_addresses(rig):
    machines = rig.founded()
    for machine in machines:
        machine.power_off()
        machine.renumber(f"10.3.0.{machine.number}")
    for machine in machines:
        assert not machine.boot()
    advice.follow(machines[0], advice.finding(machines[0], "address_lost"), "all_moved")
    settled(rig, machines)


def test_a_full_disk_delays_the_founding_and_splits_nothing(rig):
    machines = a, b, c = [rig.add(name) for name in "abc"]
    line = rig.up_line(machines, f"--expect 3 --wait 0 {rig.timer_options}")
    c.must("mkdir -p DIR/state; mount -t tmpfs -o size=1m tmpfs DIR/state")
    c.must(line)
    assert eventually(c.why_waiting, 60)
    assert c.run("cat /dev/zero > DIR/state/ballast").code
    for machine in a, b:
        machine.must(line)
    assert eventually(lambda: "No space left" in c.log(), 60)
    assert (stored(a), stored(b)) == (None, None)
    c.must("rm DIR/state/ballast")
    c.must(line)
    settled(rig, machines)


def forms(secret):
    """Return the ways in which these bytes could be written, also inside longer base64 text."""
    shifted = [base64.b64encode(secret[skipped : skipped + 24]) for skipped in range(3)]
    return [secret, secret.hex().encode(), repr(secret)[2:-1].encode(), *shifted]


def test_the_secret_is_in_no_output_and_does_not_cross_the_network(rig):
    text, key = rig.secret.read_text(), read_secret(rig.secret, "").key
    machines = a, b, _ = [rig.add(name) for name in "abc"]
    capture = rig.folder / "capture"
    with capture.open("wb") as file:
        a.spawn(f"exec {sys.executable} -c '{CAPTURE}'", stdout=file, stderr=subprocess.STDOUT)
    assert eventually(lambda: capture.read_bytes().startswith(b"ready"), 60)
    line = f"vsync up --seeds {a.address},{b.address} --expect 2 --dir DIR {rig.timer_options}"
    for machine in machines:
        machine.env["VSYNC_SECRET"] = text
        machine.must(f"{line} --wait 0" if machine is a else f"{line} --json")
        del machine.env["VSYNC_SECRET"]
    settled(rig, machines)
    a.must(f"! {line} --secret-file $(cat {rig.secret})")  # a likely mistake
    for command in "autopilot show --json", "status --json", "nodes --json", "keys show", "config show":
        a.must(f"vsync {command}")
    for command in "record dump", "backup saved", "report --config node/vsyncd.toml --output r.tgz":
        a.must(f"vsync {command}")
    a.run("vsync check --json")
    pid = a.answer()["pid"]
    a.must(f"cat /proc/{pid}/cmdline /proc/{pid}/comm /proc/{pid}/environ > process")

    places = {
        "network": capture.read_bytes(),
        "output": "\n".join(rig.transcript).encode(),
        "process": (a.disk / "process").read_bytes(),
        "backup": (a.disk / "saved").read_bytes()
        + b"".join(map(base64.b64decode, (a.disk / "saved").read_text().split("-----")[2].split("."))),
    }
    places |= {f"log of {each}": each.log().encode() for each in machines}
    recordings = list((a.dir / "state/flight").glob("*.rec"))
    assert recordings
    places |= {path.name: path.read_bytes() for path in recordings}
    with tarfile.open(a.disk / "r.tgz") as archive:
        places |= {each.name: archive.extractfile(each).read() for each in archive}
    assert b"seeds.vsync.invalid" in places["network"]  # the capture has the handshakes
    for name, data in places.items():
        for secret in text.encode(), bytes.fromhex(text), key._secret, seeker_secret(key):
            assert not any(form in data for form in forms(secret)), name
