"""What hosts learn from their seeds: a removal, both IP versions, and which of their addresses to use."""

import pytest

from tests.machines.rig import MARKS, at_once, eventually
from vsync.cluster.keystore.folder import Folder

pytestmark = [pytest.mark.long, *MARKS]

NAME = "vsync.internal"


def stored(machine):
    return Folder(machine.dir / "state").read()


def publish(machines, addresses):
    """Let ``NAME`` have these addresses, until the machines lose power."""
    for machine in machines:
        (machine.disk / "hosts").write_text("".join(f"{each} {NAME}\n" for each in addresses))
        (machine.disk / "host.conf").write_text("multi on\n")
        machine.must("mount --bind hosts /etc/hosts && mount --bind host.conf /etc/host.conf")


def add_ipv6(machine):
    machine.must(f"ip address add fd00::{machine.number}/64 dev e0 nodad")
    return f"fd00::{machine.number}"


def up(rig, machines, options, seeds=NAME):
    line = f"vsync up --seeds {seeds} --secret-file {rig.secret} --dir DIR {options} {rig.timer_options}"
    return at_once(lambda machine: machine.run(line).code, machines)


def test_removed_hosts_stay_out_when_a_seed_tells_them_of_their_removal(rig):
    a, b, c = rig.founded()
    before = [stored(a), stored(b)]
    for machine in a, b:
        machine.power_off()
    assert eventually(lambda: c.members() == ["c"], 60)
    c.must("vsync bootstrap --override --yes")
    c.must("vsync nodes remove a --yes && vsync nodes remove b --yes && vsync keys rotate")
    view = c.answer()["view"]["id"]
    rig.partition([c])
    assert at_once(lambda machine: machine.boot(), [a, b]) == [True, True]  # silent seeds prevent no start
    rig.together([a, b])
    rig.reconnect()
    assert eventually(lambda: all("was removed" in each.why_waiting() for each in (a, b)), 90)
    assert (a.status(), b.status(), c.answer()["view"]["id"]) == ({}, {}, view)
    assert [stored(each).node for each in (a, b)] == [each.node for each in before]


def test_hosts_with_both_ip_versions_join_a_cluster_that_has_only_ipv6(rig):
    a, b = machines = [rig.add(name) for name in "ab"]
    old, new = map(add_ipv6, machines)
    assert up(rig, [a], "--expect 1 --wait 90s", f"[{old}]") == [0]
    publish([b], [old, new, b.address])
    assert up(rig, [b], "--expect 1 --wait 90s") == [0]
    assert (stored(b).store.cluster, stored(b).own.addresses) == (stored(a).store.cluster, (f"[{new}]:7410",))


def test_a_name_with_both_ip_versions_founds_one_cluster_but_not_beside_a_silent_address(rig):
    machines = [rig.add(name) for name in "ab"]
    addresses = [*map(add_ipv6, machines), *(machine.address for machine in machines)]
    for machine in machines:  # a host can then bind any address
        machine.must("echo 1 | tee /proc/sys/net/ipv4/ip_nonlocal_bind /proc/sys/net/ipv6/ip_nonlocal_bind")
    publish(machines, [*addresses, "fd00::99"])
    up(rig, machines, "--expect 2 --wait 0")
    assert eventually(lambda: all("fd00::99" in each.why_waiting() for each in machines), 60)
    publish(machines, addresses)
    rig.together(machines)


def test_the_seeds_may_name_a_second_address_of_each_host(rig):
    machines = [rig.add(name) for name in "ab"]
    seconds = [f"10.0.0.{100 + machine.number}" for machine in machines]
    for machine, second in zip(machines, seconds, strict=True):
        machine.must(f"ip address add {second}/24 dev e0")
    assert up(rig, machines, "--expect 2 --wait 90s", ",".join(seconds)) == [0, 0]
    assert [stored(machine).own.addresses for machine in machines] == [(f"{each}:7410",) for each in seconds]


def test_the_only_node_accepts_a_new_address_if_its_seeds_name_no_other_host(rig):
    (a,) = rig.founded("a")
    old, cluster = a.address, stored(a).store.cluster
    a.power_off()
    a.renumber("10.0.0.50")
    assert not a.boot()  # its seed is the old address
    assert eventually(lambda: "clone" in a.why_waiting(), 60)
    assert stored(a).own.addresses == (f"{old}:7410",)
    assert up(rig, [a], "--expect 1 --wait 90s", a.address) == [0]
    assert (stored(a).store.cluster, stored(a).own.addresses) == (cluster, ("10.0.0.50:7410",))
