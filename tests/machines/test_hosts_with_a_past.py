"""Hosts are rebuilt, replaced and taken out while programs hold locks."""

import json
import sys

import pytest

from tests.machines.programs import two_holders
from tests.machines.rig import MARKS, Rig, eventually

pytestmark = [pytest.mark.long, *MARKS]

both_transports = pytest.mark.parametrize("transport", ["zmq", "udp"])

#: Runs ``vsync``, and kills it when it has stopped the daemon.
INTERRUPTED = """
import os, sys
from vsync.cli import run
from vsync.cluster.setup.service import Daemon
stop = Daemon.stop
Daemon.stop = lambda daemon: (stop(daemon), os._exit(9))
run(sys.argv[1:])
"""


@pytest.fixture
def rig():
    with Rig(forks=True) as rig:
        yield rig
        assert two_holders(rig.programs) == []


def holder(machine, name="job", url=None):
    program = machine.hold(name, url)
    assert eventually(program.valid, 90)
    return program


def has_kept_its_lock(program):
    return eventually(program.valid, 30) and len(program.fences()) == 1 and not program.losses()


def override_without(survivor, *gone):
    for machine in gone:
        machine.power_off()
    assert eventually(lambda: survivor.members() == [survivor.name], 60)
    survivor.must("vsync bootstrap --override --yes")
    survivor.rig.together([survivor])


@both_transports
def test_init_on_a_rebuilt_first_host_begins_no_second_cluster(rig, transport):
    a, b, c = rig.cluster(options=f"--transport {transport}")
    program = holder(b)
    a.power_off()
    a.wipe()
    a.power_on()
    assert "vsync invite --replace" in a.run("vsync init --dir DIR").said
    assert not a.has_daemon()
    rig.together([b, c])
    a.must(f"{b.invite('--replace a')} --dir DIR")
    rig.together([a, b, c])
    assert has_kept_its_lock(program)


def test_init_on_a_host_that_has_left_begins_no_second_cluster(rig):
    a, b = rig.cluster("ab")
    a.must("vsync leave --yes --dir DIR")
    assert (a.run("vsync init --dir DIR").code, a.has_daemon()) == (1, False)
    b.must("vsync leave --yes --dir DIR")  # the last node, so there is no cluster left
    b.must("vsync init --dir DIR")
    a.must("vsync init --force --dir DIR")


@pytest.mark.timing
def test_init_and_join_say_whether_they_have_changed_anything(rig):
    def changes(machine, line):
        return json.loads(machine.must(f"{line} --dir DIR --json").out)["changed"]

    a, b, init = rig.add("a"), rig.add("b"), "vsync init --force"
    assert [changes(a, init), changes(a, init)] == [True, False]
    join = a.must(f"{init} --dir DIR").out.splitlines()[0]
    assert [changes(b, join), changes(b, join), changes(a, init)] == [True, False, False]
    b.must("vsync stop --force --dir DIR")
    assert changes(b, join) is True
    rows = json.loads(a.must("vsync invite --list --json").out)["invitations"]
    a.must(f"vsync invite --revoke {next(row['id'] for row in rows if row['state'] == 'open')}")
    assert [changes(a, init), changes(a, init)] == [True, False]


def test_a_health_check_at_its_port_does_not_hold_up_init(rig):
    a, balancer = rig.add("a"), rig.add("balancer")
    balancer.spawn(f"while sleep 0.1; do bash -c 'echo GET / HTTP/1.0 > /dev/tcp/{a.address}/7410'; done")
    a.must("vsync init --dir DIR")
    assert "--transport is ignored" in a.must("vsync init --transport udp --dir DIR").said


@pytest.mark.parametrize(
    "tidying",
    ["vsync leave --yes --dir DIR", "rm -r DIR/vsyncd.toml DIR/state", "mv DIR former", "rm -r DIR/state"],
)
def test_after_init_on_two_hosts_the_second_joins_the_first(rig, tidying):
    (a,), (b,) = rig.cluster("a"), rig.cluster("b", "--cluster other")
    line = a.invite()
    assert f"run vsync leave --dir {b.dir}" in b.join(line).said
    b.must(f"{tidying} && {line} --dir DIR")
    rig.together([a, b])
    assert a.status()["nodes"][1]["address"] == f"{b.address}:7410"


@both_transports
def test_replaced_machines_return_and_are_told_so(rig, transport):
    a, b, c = rig.cluster(options=f"--transport {transport}")
    override_without(c, a, b)
    c.must("vsync nodes set a --votes 0 && vsync nodes set b --votes 0")
    d, e = rig.add("d"), rig.add("e")
    for old, new in ((a, d), (b, e)):
        new.must(f"{c.invite(f'--replace {old.name}')} --dir DIR")
    program = holder(d)
    for old in (a, b):
        assert old.boot()
        old.hold("job")
        assert eventually(lambda old=old: old.status()["services"]["nodes"]["replaced"], 60)
        assert not old.is_primary()
    a.must(f"{c.invite()} --dir DIR")
    rig.together([a, c, d, e])
    assert has_kept_its_lock(program)
    rows = json.loads(c.must("vsync invite --list --json").out)["invitations"]
    assert [row["node"] for row in rows] == [None, "c", "d", "e", "a"]


def test_no_join_ends_an_override_before_the_absent_nodes_are_removed(rig):
    a, b, c = rig.cluster()
    line, d = c.invite(), rig.add("d")
    override_without(c, a, b)
    for done in (c.run("vsync invite --replace a"), d.join(line)):
        assert "vsync nodes remove a and vsync nodes remove b" in done.said
    c.must("vsync nodes remove a --yes && vsync nodes remove b --yes")
    d.must(f"{line} --dir DIR")
    rig.together([c, d])


def test_three_nodes_shrink_to_one_and_no_lock_of_another_host_is_lost(rig):
    a, b, c = rig.cluster()
    a.must(f"cd {rig.folder} && vsync clients add web --user 1234")
    url = f"vsync://{a.address},{b.address},{c.address}?key={rig.folder}/web.key"
    programs = holder(c), holder(rig.add("web"), "remote", url)
    holder(a, "on the leaving host")
    successor = c.hold("on the leaving host")
    for leaving in (a, b):
        leaving.must("vsync leave --dir DIR", typed="y\n")
    assert c.votes() == {"c": 1}
    assert eventually(successor.valid, 90)
    assert all(map(has_kept_its_lock, programs))


def test_start_gives_back_the_vote_that_an_interrupted_leave_has_taken(rig):
    a, b, c = rig.cluster()
    assert c.run(f"{sys.executable} - leave --yes --dir DIR", INTERRUPTED).code == 9
    rig.together([a, b])
    assert a.votes() == {"a": 1, "b": 1, "c": 0}
    c.must("vsync start --wait 60 --dir DIR")
    assert c.votes() == {"a": 1, "b": 1, "c": 1}
    b.must("vsync nodes set c --votes 0")
    c.must("vsync start --wait 60 --dir DIR")
    assert b.votes() == {"a": 1, "b": 1, "c": 0}


def test_start_gives_back_no_vote_after_a_leave_that_was_refused(rig):
    a, b, c = rig.cluster()
    c.must("vsync stop --force --dir DIR")
    rig.together([a, b])
    assert b.run("vsync leave --yes --dir DIR").code != 0
    c.must("vsync start --wait 60 --dir DIR")
    rig.together([a, b, c])
    a.must("vsync nodes set b --votes 0")
    b.must("vsync start --wait 60 --dir DIR")
    assert b.votes() == {"a": 1, "b": 0, "c": 1}


def test_the_only_voter_leaves_its_vote_to_the_other_node_once_it_runs(rig):
    a, b = rig.cluster("ab")
    a.must("vsync stop --force --dir DIR")
    assert f"vsync start --dir {a.dir}" in a.run("vsync leave --yes --dir DIR").said
    assert not a.has_daemon()
    a.must("vsync start --dir DIR")
    rig.together([a, b])
    a.must("vsync leave --yes --dir DIR")
    assert b.votes() == {"b": 1}
    rig.together([b])


def test_leave_changes_nothing_if_it_is_declined_or_would_cost_the_quorum(rig):
    a, b, c = rig.cluster()
    assert b.run("vsync leave --dir DIR", typed="n\n").code != 0
    a.must("vsync config set quorum.auto_tie_breaker=true")
    advice = "vsync config set quorum.auto_tie_breaker=false"
    assert advice in b.run("vsync leave --yes --dir DIR").said
    a.must(advice)
    c.must("vsync stop --force --dir DIR")
    rig.together([a, b])
    assert "first start c" in b.run("vsync leave --yes --dir DIR").said
    assert a.votes() == {"a": 1, "b": 1, "c": 1}
    rig.together([a, b])


def test_stop_signals_no_process_that_has_the_number_of_a_former_daemon(rig):
    (a,) = rig.cluster("a")
    a.kill_daemon()
    done = a.must(
        "sleep 600 & echo $! > DIR/state/lock; vsync stop --force --dir DIR; kill -KILL $!; wait $!; echo $?"
    )
    assert "Nothing to do" in done.err
    assert done.out == "137\n"


def test_start_without_a_quorum_fails_only_if_it_was_to_wait(rig):
    a, b = rig.cluster("ab")
    b.kill_daemon()
    a.power_off()
    assert b.run("vsync start --wait 0.1s --dir DIR").code == 3
    assert json.loads(b.must("vsync start --json --dir DIR").out)["primary"] is False


def test_a_clone_that_listens_on_all_addresses_is_recognised(rig):
    (a,) = rig.cluster("a", "--address 10.0.0.1 --listen 0.0.0.0")
    clone = a.clone()
    assert not clone.boot()
    assert "runs on another host" in clone.run("vsync start --dir DIR").said


def test_no_command_follows_a_copied_configuration_to_the_original(rig):
    (a,) = rig.cluster("a")
    a.must("cp -a DIR copy")
    for command in ("stop", "start", "leave --yes"):
        assert "copied or moved" in a.run(f"vsync {command} --dir copy").said
    a.must("vsync leave --force --yes --dir copy")
    assert not (a.disk / "copy/state").exists()
    assert (a.dir / "state/key_store/present").exists()
    assert a.is_primary()


def test_start_leaves_a_daemon_with_another_state_directory_alone(rig):
    (a,) = rig.cluster("a")
    a.must("vsync stop --force --dir DIR && cp -a DIR/state real")
    daemon = a.spawn("exec vsyncd --state-dir real --config DIR/vsyncd.toml")
    rig.together([a])
    assert "a different state directory" in a.run("vsync start --dir DIR").said
    assert daemon.poll() is None


def test_leave_deletes_no_keys_unasked_and_no_files_of_others(rig):
    (a,) = rig.cluster("a")
    a.must("vsync stop --force --dir DIR; mv DIR/state DIR/state.old; mkdir -p app/state; touch app/state/record")
    assert "state.old" in a.run("vsync leave --dir DIR", typed="n\n").said
    a.must("vsync leave --force --yes --dir app")
    assert (a.dir / "state.old/key_store/present").exists()
    assert (a.disk / "app/state/record").exists()


def test_a_removal_can_be_undone_before_the_node_has_heard_of_it(rig):
    a, b, c = rig.cluster()
    assert eventually(lambda: b.votes() == {"a": 1, "b": 1, "c": 1}, 60)
    node = b.status()["node"]["id"]
    b.must("vsync stop --force --dir DIR")
    a.must(f"vsync nodes remove b --yes && vsync nodes add b {b.address}:7410 --id {node}")
    b.must("vsync start --dir DIR")
    rig.together([a, b, c])
    b.must("vsync leave --yes --dir DIR")
    assert a.votes() == {"a": 1, "c": 1}


@pytest.mark.parametrize("past", ["ahead of an override", "added again"])
def test_a_replaced_disk_neither_moves_nor_removes_its_stopped_successor(rig, past):
    a, b, c = rig.cluster()
    if past == "added again":
        node = c.status()["node"]["id"]
        a.must("vsync nodes remove c --yes")
        c.power_off()
        rig.together([a, b])
        a.must(f"vsync nodes add c {c.address}:7410 --id {node}")
    else:
        a.must("vsync stop --force --dir DIR")
        for _ in range(8):
            b.invite()
        b.power_off()
        c.power_off()
        assert a.boot()
        override_without(a)
        a.must("vsync nodes remove b --yes")
    d = rig.add("d")
    d.must(f"{a.invite('--replace c')} --dir DIR && vsync stop --force --dir DIR")
    c.power_on()
    assert c.run(f"vsync move --address {c.address} --dir DIR").code == 1
    c.run("vsync leave --yes --dir DIR")
    assert ("d", f"{d.address}:7410") in [(row["name"], row["address"]) for row in a.status()["nodes"]]
