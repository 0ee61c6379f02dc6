"""``vsync move`` on machines whose addresses really change."""

import json
import sys

import pytest

from tests.effort import sample
from tests.machines.programs import two_holders
from tests.machines.rig import MARKS, Rig, at_once, eventually
from tests.managed.hosts import set_timers
from tests.timers import timers_ms

pytestmark = [pytest.mark.long, *MARKS]
TRANSPORTS = ["zmq", "udp"]
transports = pytest.mark.parametrize("transport", sample(TRANSPORTS, one_in=2))

#: Runs ``vsync``, and kills it when the function that the first argument names has returned.
INTERRUPTED = """
import os, pkgutil, sys
from vsync.cli import run
owner, _, name = sys.argv[1].rpartition(".")
function = pkgutil.resolve_name(sys.argv[1])
setattr(pkgutil.resolve_name(owner), name, lambda *args, **more: (function(*args, **more), os._exit(9)))
run(sys.argv[2:])
"""
#: Runs ``vsync``, and lets it wait before and after it stops the daemon until all three hosts have got there.
IN_STEP = """
import os, pathlib, sys, time
from vsync.cli import run
from vsync.cluster.setup.service import Daemon

def meet(step):
    pathlib.Path(f"../{step}-{os.uname().nodename}").touch()
    while len(list(pathlib.Path("..").glob(f"{step}-*"))) < 3:
        time.sleep(0.02)

stop = Daemon.stop
Daemon.stop = lambda daemon: (meet("checked"), stop(daemon), meet("stopped"))
sys.exit(run(sys.argv[1:]))
"""
#: Asks node 1 to move the node of this host, without the checks of the command.
ASK_MEMBER = """
from vsync.errors import RequestFailed
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.management.member_calls import ask_nodes, call_as_node
stored = Folder("node/state").read()
listed = ask_nodes(stored, ["10.0.0.1:7410"])[0].node_list
request = {"node": stored.node, "added": stored.node_list.added_in(stored.node), "after": listed.digest}
try:
    addresses = listed.moved({stored.node: ("10.0.0.9:7410",)}).addresses
    call_as_node(stored, "10.0.0.1:7410", "move", {**request, "addresses": addresses})
except RequestFailed as error:
    print(error)
"""


@pytest.fixture
def rig():
    with Rig() as rig:
        yield rig
        print(rig.report())
        assert not two_holders(rig.programs)


def move(machine, words):
    return json.loads(machine.must(f"vsync move {words} --dir DIR --json").out)


def line_of(*machines):
    return " ".join(f"{machine.name}={machine.address}" for machine in machines)


def addresses(machine):
    return {row["name"]: row["address"] for row in machine.status()["nodes"]}


def holding(machine, name="job", url=None):
    program = machine.hold(name, url)
    assert eventually(program.valid, 120)
    return program


def fence(machine):
    return int(machine.must("dlm run probe -- printenv DLM_FENCE").out)


def client_key(machine):
    machine.must(f"cd {machine.rig.folder}; vsync clients add web --user 4242")
    return machine.rig.folder / "web.key"


def test_the_only_node_moves_with_its_client_keys_and_rising_fencing_tokens(rig):
    (a,) = rig.cluster("a")
    key, before = client_key(a), fence(a)
    assert "vsync move --address" in a.run("vsync nodes set a --address 10.0.1.1:7410").said
    a.renumber("10.0.1.1")
    assert move(a, "--address 10.0.1.1:7500 --wait 60")["addresses"] == {"a": ["10.0.1.1:7500"]}
    assert holding(a, "probe", f"vsync://10.0.1.1:7502?key={key}").fences()[0] > before


def test_a_refused_or_repeated_move_leaves_the_daemon_running(rig):
    a, _ = rig.cluster("ab", "--transport udp")
    process = (a.dir / "state/lock").read_text()
    for words, refusal in {
        "": "specify --address",
        "10.0.0.7": "is not NODE=ADDRESS",
        "--address 10.0.0.7": "is not an address of this host",
        "--address 10.0.0.2": "would be the address of both a and b",
        "b=0.0.0.0": "must be a full address",
        "b=10.0.0.2:65535": "choose a port below",
        "b=::1": "must use the same IP version",
        "b=10.0.0.2,127.0.0.1": "one address for each network",
        "x=10.0.0.2": "node 'x' is not in this host's node list",
        "b=10.0.0.2 2=10.0.0.2": "named twice",
    }.items():
        done = a.run(f"vsync move {words} --dir DIR")
        assert (bool(done.code), refusal in done.said) == (True, True), done.said
    assert move(a, "a=10.0.0.1 b=10.0.0.2:7500")["remaining"] == ["b"]
    assert (a.dir / "state/lock").read_text() == process


@pytest.mark.parametrize("transport", TRANSPORTS)
def test_one_of_three_moves_while_the_others_keep_their_locks_and_an_absent_node_learns_of_it(rig, transport):
    a, b, c = rig.cluster("abc", f"--transport {transport}")
    holder = holding(a)
    c.renumber("10.0.1.3")
    move(c, "--address 10.0.1.3 --wait 60")
    rig.together([a, b, c])
    assert (holder.losses(), len(holder.fences()), set(a.votes().values())) == ([], 1, {1})

    c.power_off()
    a.renumber("10.0.1.1"), b.renumber("10.0.1.2")
    at_once(move, [a, b], [f"{line_of(a, b)} --wait 60"] * 2)
    assert c.boot()
    rig.together([a, b, c])


@transports
def test_all_nodes_move_to_another_subnet_one_of_them_later(rig, transport):
    a, b, c = machines = rig.cluster("abc", f"--transport {transport}")
    before = fence(a)
    for machine in machines:
        machine.power_off()
        machine.renumber(f"10.0.1.{machine.number}")
    assert all(at_once(lambda machine: machine.boot(), [a, b]))
    assert a.run(f"vsync move {line_of(a, b, c)} --dir DIR --wait 1s").code == 3
    move(b, f"{line_of(a, b, c)} --wait 60")
    c.power_on()
    move(c, f"{line_of(a, b, c)} --wait 60")
    rig.together(machines)
    assert fence(c) > before


@transports
def test_the_only_voter_of_two_moves_alone_and_an_equal_voter_needs_the_printed_line(rig, transport):
    a, b = rig.cluster("ab", f"--transport {transport}")
    a.renumber("10.0.1.1")
    move(a, "--address 10.0.1.1 --wait 60")
    rig.together([a, b])

    a.must("vsync nodes set b --votes 1")
    moved = move(b, "--address 10.0.0.2:7500")
    assert not moved["primary"]
    a.must(f"{moved['command']} --dir DIR")
    rig.together([a, b])


@transports
@pytest.mark.parametrize("votes", [1, 3])
def test_two_nodes_swap_their_addresses_with_or_without_a_quorum_elsewhere(rig, transport, votes):
    a, b, c = rig.cluster("abc", f"--transport {transport}")
    for count in range(2, votes + 1):
        a.must(f"vsync nodes set a --votes {count}")
    b.renumber("10.0.0.3"), c.renumber("10.0.0.2")
    for machine in b, c, a:
        move(machine, line_of(b, c))
    rig.together([a, b, c])
    assert addresses(a)["b"] == "10.0.0.3:7410"


def test_a_node_starts_without_its_first_address_and_moves_on_two_links(rig):
    a, b = rig.cluster("ab")
    for machine in a, b:
        machine.must(f"ip address add 10.1.0.{machine.number}/24 dev e0")
    a.must("vsync nodes add-link a=10.1.0.1:7410 b=10.1.0.2:7410")
    key = client_key(a)
    b.must("vsync stop --force --dir DIR && ip address del 10.0.0.2/24 dev e0")
    assert b.boot()
    assert eventually(b.is_primary, 60)
    b.must("ip address add 10.0.0.2/24 dev e0")
    holding(a, url=f"vsync://10.0.0.2?key={key}")

    b.renumber("10.0.0.12")
    b.must("ip address add 10.1.0.12/24 dev e0")
    move(b, "--address 10.0.0.12 --address 10.1.0.12 --wait 60")
    assert addresses(a)["b"] == "10.0.0.12:7410, 10.1.0.12:7410"
    assert eventually(lambda: [link["state"] for link in a.status()["transport"]["links"]] == ["up", "up"], 60)


def test_neither_a_clone_nor_a_replaced_machine_can_move(rig):
    a, b = rig.cluster("ab")
    clone = b.clone(address="10.0.0.9")
    clone.power_on()
    assert "runs on another host" in clone.run("vsync move --address 10.0.0.9 --dir DIR").said
    assert "a member of the view cannot be moved" in clone.must(f"{sys.executable} -", ASK_MEMBER).out

    b.must("vsync stop --force --dir DIR")
    rig.together([a])
    successor = rig.add("b")
    successor.must(f"{a.invite('--replace b')} --dir DIR && vsync stop --force --dir DIR")
    assert "was replaced" in clone.run("vsync move --address 10.0.0.9 --dir DIR").said
    assert "removed or replaced" in clone.must(f"{sys.executable} -", ASK_MEMBER).out
    assert addresses(a)["b"] == f"{successor.address}:7410"


@pytest.mark.parametrize("name", ["a", "b"], ids=["the only voter", "with a quorum elsewhere"])
def test_a_move_is_repeated_after_an_interruption_and_a_boot_at_any_step(rig, name):
    machines, mover = rig.cluster("ab"), rig[name]
    steps = (
        "vsync.cluster.setup.service.Daemon.stop",
        "vsync.cluster.setup.move._ask_members",
        "vsync.runtime.storage.state_directory.StateDirectory.write",
        "vsync.cluster.keystore.folder.Folder.write",
    )
    for number, step in enumerate(steps):
        address = f"{mover.address}:{7500 + 10 * number}"
        assert mover.run(f"{sys.executable} - {step} move --address {address} --dir DIR", INTERRUPTED).code == 9
        assert mover.boot()
        move(mover, f"--address {address} --wait 60")
        rig.together(machines)
        assert {addresses(machine)[name] for machine in machines} == {address}


def test_adopted_nodes_move_with_and_without_a_list_in_their_files(rig):
    a, b = machines = rig.add("a"), rig.add("b")
    a.must(f"vsync keygen -o {rig.folder}/cluster.key")
    head = f'[cluster]\nname = "old"\nkey = "{rig.folder}/cluster.key"\n'
    head += '[daemon]\nsocket = "DIR/vsyncd.sock"\nstate_dir = "DIR/state"\n'
    head += "[timing]\n" + "".join(f"{key} = {ms}\n" for key, ms in timers_ms().items())
    rows = (
        f"[[nodes]]\nid = {m.number}\nname = '{m.name}'\naddress = '{m.address}:7410' # rack\n" for m in machines
    )
    listed = head + "".join(rows)
    for machine in machines:
        machine.dir.mkdir()
        (machine.dir / "vsyncd.toml").write_text(listed.replace("DIR", str(machine.dir)))
        assert machine.boot()
    a.must("vsync status --wait 60 && vsync adopt")
    rig.together(machines)
    (b.dir / "vsyncd.toml").write_text(f'{head}[remote]\nlisten = "10.0.0.2:8000"\n'.replace("DIR", str(b.dir)))
    a.renumber("10.0.1.1"), b.renumber("10.0.1.2")
    at_once(move, machines, [f"{line_of(a, b)} --wait 60"] * 2)
    assert (a.dir / "vsyncd.toml").read_text() == listed.replace("DIR", str(a.dir)).replace("10.0.0.", "10.0.1.")
    assert b.status()["remote"]["listen"] == "10.0.1.2:8000"


@transports
def test_nodes_behind_address_translation_are_set_up_with_listen_and_move(rig, transport):
    a, b = machines = rig.add("a"), rig.add("b")
    for machine, other in (a, b), (b, a):
        other.must(f"ip route add 10.9.{machine.number}.0/24 via {machine.address}")
        inward = f"type nat hook prerouting priority 0; dnat to {machine.address};"
        outward = f"type nat hook postrouting priority 0; oifname e0 snat to 10.9.{machine.number}.1;"
        machine.must("nft -f -", f"table ip outer {{\nchain i {{ {inward} }}\nchain o {{ {outward} }}\n}}\n")
    init = f"vsync init --dir DIR --transport {transport} --address 10.9.1.1"
    assert "--listen" in a.run(init).said
    assert "cannot be used" in a.run(f"{init} --listen 10.0.0.77").said
    line = a.must(f"{init} --listen 10.0.0.1").out.splitlines()[0]
    set_timers(a.url)
    b.must(f"{line} --dir DIR --address 10.9.2.1 --listen 0.0.0.0")
    assert "set listen under [node]" in a.run(f"{init} --listen 0.0.0.0").said
    move(b, "--address 10.9.2.2 --wait 60")
    rig.together(machines)
    assert addresses(a) == {"a": "10.9.1.1:7410", "b": "10.9.2.2:7410"}


def test_a_loopback_address_is_refused_unless_all_nodes_have_one():
    with Rig(forks=True) as rig:
        a, b = rig.cluster("ab")
        for words in "--address 127.0.1.1", "--address localhost", "a=127.0.0.1":
            assert "is a loopback address" in b.run(f"vsync move {words} --dir DIR").said
        b.must("vsync leave --yes --dir DIR")
        assert move(a, "--address 127.0.0.1 --wait 60")["primary"]


def test_a_member_that_the_quorum_needs_while_a_voter_is_absent_moves_only_with_others_or_when_stopped():
    with Rig(forks=True) as rig:
        a, b, c = rig.cluster("abc")
        b.power_off()
        rig.together([a, c])
        process = (c.dir / "state/lock").read_text()
        assert "first start b" in c.run("vsync move --address 10.0.0.3:7500 --dir DIR").said
        move(c, "--address 10.0.0.3")
        assert (c.dir / "state/lock").read_text() == process

        for machine in a, c:
            move(machine, "a=10.0.0.1:7500 b=10.0.0.2:7500 c=10.0.0.3:7500")
        rig.together([a, c])
        c.must("vsync stop --force --dir DIR")
        assert eventually(lambda: a.members() == ["a"], 60)
        a.must(f"{move(c, '--address 10.0.0.3:7600')['command']} --dir DIR")
        rig.together([a, c])


def test_nodes_that_each_move_alone_at_the_same_time_return_at_their_old_addresses():
    with Rig(forks=True) as rig:
        machines = rig.cluster("abc")

        def move_in_step(machine):
            return machine.run(f"{sys.executable} - move --address {machine.address}:7500 --dir DIR", IN_STEP)

        has_moved = [done.code == 0 for done in at_once(move_in_step, machines)]
        assert sum(has_moved) <= 1  # the two that have restarted first may accept the last move
        rig.together(machines)
        assert [addresses(machines[0])[each.name].endswith(":7500") for each in machines] == has_moved


def test_a_running_node_does_not_move_alone_while_the_other_nodes_are_stopped():
    with Rig(forks=True) as rig:
        a, b, c = rig.cluster("abc")
        for machine in a, b:
            machine.kill_daemon()
        assert eventually(lambda: not c.is_primary(), 60)
        process = (c.dir / "state/lock").read_text()
        assert c.run("vsync move --address 10.0.0.3:7500 --dir DIR").code == 1
        assert (addresses(c)["c"], (c.dir / "state/lock").read_text()) == ("10.0.0.3:7410", process)
