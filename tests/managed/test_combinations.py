"""A managed cluster together with other features: links, fence agents, changes of nodes, and files from before."""

import json
import os
import re
import signal
import subprocess
import sys

import pytest

import vsync
from tests.managed.hosts import Hosts
from tests.timers import timers_ms
from tests.views import is_at_rest
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]


@pytest.fixture
def hosts():
    with Hosts() as hosts:
        yield hosts


def config(hosts, name):
    return hosts.folder / name / "vsyncd.toml"


def append(hosts, name, text):
    config(hosts, name).write_text(config(hosts, name).read_text() + text)


def check_config(hosts, name):
    command = [sys.executable, "-P", "-m", "vsync.daemon", "--check-config", "-c", config(hosts, name)]
    done = subprocess.run(command, env=hosts.env, capture_output=True, text=True, timeout=60)
    return done.stdout + done.stderr


def restart(hosts, name, members):
    hosts.stop(name)
    hosts.start(name)
    hosts.together(members)


def wait_for_members(hosts, count):
    """Wait for a view of this size at a. Unlike ``Hosts.together``, this needs no key store."""

    def has_them():
        status = hosts.status("a")
        return is_at_rest(status) and len(status["view"]["members"]) == count

    until(has_them, f"a view of {count}")


def links_are_up(hosts, name, count):
    def are_up():
        return [row["state"] for row in hosts.status(name)["transport"]["links"]] == ["up"] * count

    until(are_up, f"all links of {name}")


def by_hand(hosts, names, tables="", own=True):
    """Write the files of a cluster whose nodes have port 7411. ``own``: each file says which node it is for."""
    hosts("a", "keygen", "-o", "cluster.key")
    nodes = "".join(
        f'[[nodes]]\nid = {number}\nname = "{name}"\naddress = "{hosts.address(name)}:7411"\n'
        for number, name in enumerate(names, 1)
    )
    for name in names:
        folder = hosts.folder / "{node}"
        (hosts.folder / name).mkdir()
        config(hosts, name).write_text(
            f'[cluster]\nname = "old"\nkey = "../cluster.key"\n{nodes}'
            + "[timing]\nkeep_ms = 0\n"  # the first grant would wait for it
            + "".join(f"{key} = {ms}\n" for key, ms in timers_ms().items())
            + f'[node]\nname = "{name}"\n' * own
            + f'[daemon]\nsocket = "{folder}/vsyncd.sock"\nstate_dir = "{folder}/state"\n'
            + f'log_file = "{folder}/vsyncd.log"\n{tables.format(host=hosts.address(name))}'
        )


def script(hosts, *words):
    """Run ``vsync clients`` as for a key list in a file."""
    command = [sys.executable, "-P", "-m", "vsync", "clients", *words, "-c", config(hosts, "a")]
    done = subprocess.run(command, env=hosts.env, cwd=hosts.folder, capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr


def revokes(hosts):
    url = f"vsync://{hosts.address('a')}?key={hosts.folder}/web.key"
    vsync.connect(url).close()
    script(hosts, "revoke", "web")
    with pytest.raises(vsync.NotConnected):
        vsync.connect(url)


def test_fence_agents_go_by_the_present_nodes(hosts):
    hosts("b", "join", hosts.init()[0])
    append(hosts, "a", '[dlm.fencing.b]\nagent = "true"\n')
    until(lambda: "node 'a' of 2" in check_config(hosts, "a"), "the second node in the first one's configuration")
    restart(hosts, "a", "ab")
    command = [sys.executable, "-P", "-m", "dlm", "fence-check", "b", "--url", hosts.url("a")]
    assert subprocess.run(command, env=hosts.env, capture_output=True, timeout=60).returncode == 0
    hosts.stop("b")
    hosts("a", "nodes", "remove", "b", "--yes")
    until(lambda: "[dlm.fencing.b] is not used" in check_config(hosts, "a"), "the advice")
    restart(hosts, "a", "a")


def test_a_host_with_two_networks_joins_and_follows_a_corrected_link(hosts):
    def addresses(name):
        return "--address", f"{hosts.address(name)}:7410", "--address", f"{hosts.address(name)}:7420"

    said = hosts.attempt("b", "join", hosts.init("a", *addresses("a"))[0], *addresses("b"))
    assert said.returncode == 0, said.stderr
    assert re.findall(r"ports (.*)\.", said.stderr) == ["7410 and 7413", "7420 and 7423"]
    links_are_up(hosts, "a", 2)  # until then, the last link may be the only one that reaches b
    hosts("a", "nodes", "remove-link")
    hosts("a", "nodes", "add-link", *(f"{name}={hosts.address(name)}:7430" for name in "ab"))
    links_are_up(hosts, "a", 2)
    append(hosts, "a", f'[node]\nlisten = "{hosts.address("a")}:7410"\n')
    for name in "ab":
        restart(hosts, name, "ab")
        links_are_up(hosts, name, 2)


def test_a_node_moves_by_an_invitation(hosts):
    hosts("b", "join", hosts.init()[0])
    hosts.stop("b")
    hosts.together("a")
    there = f"{hosts.address('m')}:7410"
    assert "vsync move --address" in hosts.refusal("a", "nodes", "set", "b", "--address", there)
    hosts("a", "nodes", "set", "b", "--name", "bb")
    moved = hosts("b", "join", hosts.invite("a", "--replace", "bb"), "--address", there, "--name", "bb", "--json")
    assert json.loads(moved)["node"] == {"id": 2, "name": "bb", "address": there, "votes": 0}
    hosts.together("ab")
    os.kill(hosts.pid("a"), signal.SIGHUP)
    log = hosts.folder / "a/vsyncd.log"
    until(lambda: "reloaded" in log.read_text(), "the reload")
    assert "settings_not_applied" not in log.read_text()


@pytest.mark.smoke
def test_a_removed_host_sets_its_old_file_aside_when_it_joins(hosts):
    by_hand(hosts, "abc")
    for name in "abc":
        hosts.start(name)
    wait_for_members(hosts, 3)
    hosts("a", "adopt")
    hosts.together("abc")
    hosts.stop("c")
    hosts("a", "nodes", "remove", "c", "--yes")
    invitation = hosts.invite("a")
    former = config(hosts, "c").read_text()
    hosts("c", "join", invitation)
    assert config(hosts, "c").with_suffix(".toml.old").read_text() == former
    hosts.together("abc")
    assert hosts.votes("a") == {"a": 1, "b": 1, "c": 1}


def test_an_old_script_revokes_a_key_in_the_adopted_cluster(hosts):
    """One file serves all nodes, and ``vsyncd --node`` says which this one is."""
    by_hand(hosts, "ab", '[remote]\nlisten = "{host}:7412"\nkeys = "../clients.keys"\n', own=False)
    script(hosts, "add", "web", "--user", "1234")
    for name in "ab":
        daemon = [sys.executable, "-P", "-m", "vsync.daemon", "-c", config(hosts, name), "--node", name]
        subprocess.run(["setsid", "--fork", *daemon], env=hosts.env, stdin=subprocess.DEVNULL, check=True)
    wait_for_members(hosts, 2)
    hosts("a", "adopt")
    revokes(hosts)
    assert ":7413" not in hosts("a", "clients", "add", "new", "--user", "1234")  # no node listens there


def test_an_old_script_reaches_a_daemon_whose_state_directory_is_not_in_the_file(hosts):
    by_hand(hosts, "a", '[remote]\nlisten = "{host}:7412"\nkeys = "../clients.keys"\n')
    file = config(hosts, "a")
    file.write_text(file.read_text().replace("/state", "/unused"))
    script(hosts, "add", "web", "--user", "1234")
    daemon = [sys.executable, "-P", "-m", "vsync.daemon", "-c", file, "--state-dir", file.with_name("state")]
    subprocess.run(["setsid", "--fork", *daemon], env=hosts.env, stdin=subprocess.DEVNULL, check=True)
    until(lambda: hosts.status("a"), "the start")
    hosts("a", "adopt")
    revokes(hosts)


@pytest.mark.smoke
def test_a_cluster_with_a_node_that_would_forget_its_keys_is_not_adopted(hosts):
    by_hand(hosts, "ab")
    hosts.start("a")
    diskless = hosts.folder / "b/diskless.toml"
    diskless.write_text(re.sub(r"state_dir = .*\n", "", config(hosts, "b").read_text()))
    with vsync.Node(config=diskless):
        wait_for_members(hosts, 2)
        assert "node b has no state directory" in hosts.refusal("a", "adopt")
    until(lambda: len(hosts.status("a")["view"]["members"]) == 1, "a view without b")
    with vsync.Node(config=config(hosts, "b")):
        wait_for_members(hosts, 2)
        assert "manages" in hosts("a", "adopt")


def test_no_file_gives_a_managed_cluster_a_policy_under_which_two_parts_act(hosts):
    hosts.init()
    before = config(hosts, "a").read_text()
    for policy in "two_node", "none":
        config(hosts, "a").write_text(f'{before}[quorum]\npolicy = "{policy}"\nunsafe = true\n')
        assert "both sides of a network partition change a managed cluster's keys" in check_config(hosts, "a")
