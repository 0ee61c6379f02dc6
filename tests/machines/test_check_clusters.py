"""Faults of a whole managed cluster: ``vsync check`` names the cause, and its printed remedy cures it."""

import pytest

from tests.machines.advice import findings, follow, healthy, steps_of
from tests.machines.incidents import (
    diagnosed,
    give_up_the_others,
    open_firewall,
    override,
    replace,
    stop,
)
from tests.machines.rig import MARKS, Rig, eventually
from vsync.cluster.setup.place import Place
from vsync.monitoring.health.membership import has_looked

pytestmark = [pytest.mark.long, *MARKS]
both_transports = pytest.mark.parametrize("transport", ["zmq", "udp"])

ENDS_AFTER_ONE_STEP = """
import os, runpy
from vsync.cluster.management.own_node import OwnNode
use_keys = OwnNode.use_keys
OwnNode.use_keys = lambda node, keys: os._exit(9) if len(keys.accepted) > 1 else use_keys(node, keys)
runpy.run_module("vsync.daemon", run_name="__main__")
"""


@pytest.fixture
def rig():
    with Rig(forks=True) as rig:
        yield rig
        print(rig.report())


@both_transports
def test_ring_port_closed_at_a_joiner(rig, transport):
    (a,), b = rig.cluster("a", f"--transport {transport}"), rig.add("b")
    b.firewall("tcp dport 7410", "udp dport 7410-7411")
    assert b.join(a.invite(), "--wait 3").code
    diagnosed(b, "not_joined", "critical", "has not reached the members")
    assert "bootstrap" not in b.run("vsync check; vsync status").said + b.log()
    found = diagnosed(a, "ring_port_closed", "warning", "b is running")
    assert ("UDP ports 7410 and 7411" if transport == "udp" else "TCP port 7410") in found["remedy"]
    follow(a, found, hands={"open_port": open_firewall})
    healthy([a, b])


def test_join_port_closed_at_a_member(rig):
    a, b = rig.cluster("ab")
    b.firewall("tcp dport 7413")
    follow(a, diagnosed(a, "join_port_closed", "warning", "7413 of b"), hands={"open_port": open_firewall})
    healthy([a, b])
    a.must("vsync keys rotate")


def test_join_port_closed_at_the_third_joiner(rig):
    (a, b), c = rig.cluster("ab"), rig.add("c")
    c.firewall("tcp dport 7413")
    assert c.join(a.invite(), "--wait 3").code
    follow(b, diagnosed(b, "join_port_closed", "warning", "7413 of c"), hands={"open_port": open_firewall})
    assert eventually(lambda: a.votes() == {"a": 1, "b": 1, "c": 1}, 60)
    healthy([a, b, c])


def test_a_container_joins_with_an_inner_address_that_a_member_has_too(rig):
    (a,), b = rig.cluster("a", "--address 10.0.0.1 --listen 0.0.0.0"), rig.add("b")
    for machine in a, b:
        machine.must("ip address add 172.17.0.2/32 dev lo")
    line = a.invite()
    assert b.join(line, "--address 172.17.0.2 --wait 1").code
    assert "--listen" in diagnosed(a, "address_misleads", "warning", "172.17.0.2")["remedy"]
    assert "second_primary" not in [row["code"] for row in findings(a)]
    assert not b.join(line, "--address 10.0.0.2 --listen 0.0.0.0").code
    healthy([a, b])


def test_the_tie_breaker_holds_votes_back(rig):
    (a, b, c), d = rig.cluster(), rig.add("d")
    a.must("vsync config set quorum.auto_tie_breaker=true")
    d.must(f"{a.invite()} --dir DIR")
    follow(a, diagnosed(a, "votes_held_back", "warning", "holds back the vote of d"))
    assert eventually(lambda: a.votes()["d"], 60)
    healthy([a, b, c, d])


def test_interrupted_rotation(rig):
    (a,) = rig.cluster("a")
    stop(a)
    (a.disk / "program.py").write_text(ENDS_AFTER_ONE_STEP)
    daemon = a.spawn("exec python program.py --config DIR/vsyncd.toml")
    rig.together([a])
    assert a.run("vsync keys rotate").code
    daemon.wait(60)
    a.boot()
    follow(a, diagnosed(a, "key_change_unfinished", "warning", "a change of the cluster key is not finished"))
    healthy([a])


def test_second_of_two_stopped(rig):
    a, b = rig.cluster("ab")
    stop(b)
    follow(a, diagnosed(a, "absent_left", "warning", "b, left gracefully"))
    healthy([a, b])


def test_majority_gone_for_good(rig):
    a, b, c = rig.cluster()
    b.power_off()
    c.power_off()
    diagnosed(a, "no_quorum", "critical", "only 1 of 3 votes")
    give_up_the_others(a)
    healthy([a])


@both_transports
def test_no_override_is_offered_while_a_node_that_was_added_later_calls(rig, transport):
    a, b = rig.cluster("ab", f"--transport {transport}")
    b.power_off()
    rig.together([a])
    c = rig.add("c")
    c.must(f"{a.invite()} --dir DIR")
    a.must("vsync leave --yes --dir DIR")
    a.power_off()
    c.must("vsync keys rotate --force")
    c.must("ip neighbour flush dev e0")  # datagrams with the old key may be queued, and would tell b about c
    b.boot()
    assert eventually(lambda: has_looked(b.answer()), 60)
    assert not steps_of(diagnosed(b, "no_quorum", "critical", "no quorum"), "gone")
    assert "seems to be running" in b.run("vsync bootstrap --override", typed="n\n").err
    follow(c, diagnosed(c, "missed_key", "warning", "b is absent"))
    healthy([b, c])


def test_all_hosts_have_moved_without_telling_each_other(rig):
    """Each node knows only its own new address."""
    hosts = rig.cluster()
    for host in hosts:
        stop(host)
    for host in hosts:
        place, address = Place.of(str(host.dir)), f"10.0.9.{host.number}"
        stored = place.stored()
        place.write_moves(stored, {stored.node: (f"{address}:7410",)})
        host.must(f"ip address add {address}/24 dev e0")
        host.address = address
        host.boot()
    follow(hosts[0], diagnosed(hosts[0], "no_quorum", "critical", "1 of 3"), "all_moved")
    healthy(hosts)


def test_the_only_voter_is_gone_for_good(rig):
    a, b = rig.cluster("ab", "--transport udp")
    a.power_off()
    give_up_the_others(b)
    healthy([b])


def test_a_quorum_that_rests_on_an_override(rig):
    a, b, c = rig.cluster()
    b.power_off()
    c.power_off()
    override(a)
    assert "power it on" not in a.run("vsync check").said
    follow(a, diagnosed(a, "overridden", "warning", "overridden the quorum"), "gone")
    d = rig.add("d")
    d.must(f"{a.invite()} --dir DIR")
    healthy([a, d])


def test_an_override_beside_a_running_majority_is_a_second_primary(rig):
    a, b, c = rig.cluster()
    a.firewall("tcp dport 7410", "tcp sport 7410")
    diagnosed(a, "ring_port_closed", "warning", "b is running")
    assert not steps_of(diagnosed(a, "no_quorum", "critical", "1 of 3"), "gone")
    override(a)
    diagnosed(a, "second_primary", "critical", "two primary views")
    found = diagnosed(b, "second_primary", "critical", "two primary views")
    follow(b, found, hands={"repair_network": lambda _: a.firewall()})
    healthy([a, b, c])


@both_transports
def test_a_replaced_machine_runs(rig, transport):
    a, old = rig.cluster("ab", f"--transport {transport}")
    new = replace(old, a)
    assert "dropped_out" not in [row["code"] for at in (a, new) for row in findings(at, ignored=())]
    old.boot()
    follow(old, diagnosed(old, "replaced", "critical", "replaced"))
    assert not old.has_daemon()
    healthy([a, new])


def test_a_replaced_majority_returns_as_a_second_primary(rig):
    """The ring would tell the old machines at once, so a firewall keeps them from hearing that."""
    a, b, c = rig.cluster()
    b.power_off()
    c.power_off()
    give_up_the_others(a)
    new = rig.add("b")
    new.must(f"{a.invite()} --dir DIR")
    for old in (b, c):
        old.firewall(f"ip saddr {{ {a.address}, {new.address} }} tcp dport 7410")
        old.boot()
    found = [diagnosed(old, "removed", "critical", "second primary") for old in (b, c)]
    diagnosed(a, "removed", "warning", "was removed")
    follow(b, found[0], "unwanted")
    c.firewall()
    follow(c, found[1])
    healthy([a, new, c])


@both_transports
def test_first_host_rebuilt_as_another_cluster(rig, transport):
    a, b, c = rig.cluster(options=f"--transport {transport}")
    a.power_off()
    a.wipe()
    a.power_on()
    a.must(f"vsync init --force --dir DIR --transport {transport}")
    rig.together([b, c])
    inside = diagnosed(a, "called_by_other_cluster", "critical", "another cluster counts this address")
    outside = diagnosed(b, "foreign_cluster", "critical", "another cluster runs at the address of a")
    assert [row["code"] for row in findings(b)] == ["foreign_cluster"]
    if transport == "zmq":
        follow(b, outside)
    else:
        follow(a, inside, "unwanted")
    healthy([a, b, c])


def test_init_on_two_hosts_and_files_deleted_under_the_daemon(rig):
    (a,), (b,) = rig.cluster("a"), rig.cluster("b")
    b.must("rm -r DIR/vsyncd.toml DIR/state")
    follow(b, diagnosed(b, "files_deleted", "critical", "still running"), "new")
    healthy([a, b])
