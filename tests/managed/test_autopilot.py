"""A cluster with autopilot on real daemons: removal, return, stops, the join secret, and the older commands."""

import contextlib
import json
import re
import signal
import time

import pytest

import vsync
from tests.managed.seeded import SeededHosts
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]

REMOVE_AFTER_S = 5
REMOVE_AFTER = ("--remove-after", f"{REMOVE_AFTER_S}s")
NOT_ACCEPTED = "does not accept this join secret"


@pytest.fixture
def hosts():
    with SeededHosts() as hosts:
        yield hosts


def grow(hosts, names, *words):
    hosts.up_together(names, *words)
    hosts.settled("abc" + names)


def findings(hosts, name):
    return json.loads(hosts.attempt(name, "check", "--json").stdout)["findings"]


def added(hosts, name):
    stored = hosts.stored(name)
    return stored.node, stored.node_list.added_in(stored.node)


def test_dead_nodes_are_removed_after_the_time_but_never_below_the_expected_number(hosts):
    hosts.found(*REMOVE_AFTER)
    grow(hosts, "d")
    before, began = added(hosts, "d"), time.monotonic()
    hosts.kill("d")
    until(lambda: "d" not in hosts.votes("a"), "the removal")
    assert time.monotonic() - began >= REMOVE_AFTER_S
    hosts.settled("abc")

    hosts.kill("c")
    hosts.together("ab")
    end = time.monotonic() + REMOVE_AFTER_S + 2
    until(lambda: time.monotonic() > end or "c" not in hosts.votes("a"), "the time of a removal")
    assert hosts.votes("a") == dict.fromkeys("abc", 1)

    for name, code in ("a", "absent_"), ("d", "removed"):
        (found,) = (row for row in findings(hosts, name) if row["code"].startswith(code))
        usual = " ".join(step["command"] for step in found["steps"] if step["when"] in ("", "gone"))
        assert not re.search("invite|leave|nodes remove", usual), found

    hosts("d", "start", "--wait", "90s")  # it returns as a new node, and that allows the removal of c
    hosts.settled("abd")
    assert added(hosts, "d") != before


def test_a_running_node_that_was_removed_during_a_pause_joins_again(hosts):
    hosts.found(*REMOVE_AFTER)
    grow(hosts, "d")
    before, pid = added(hosts, "d"), hosts.pid("d")
    hosts.signal("d", signal.SIGSTOP)
    until(lambda: "d" not in hosts.votes("a"), "the removal")
    hosts.signal("d", signal.SIGCONT)
    hosts.settled("abcd")
    assert (added(hosts, "d") != before, hosts.pid("d")) == (True, pid)


def test_a_removal_by_the_operator_is_final(hosts):
    hosts.found(*REMOVE_AFTER)
    grow(hosts, "d")
    before = added(hosts, "d")
    hosts("a", "nodes", "remove", "d", "--yes")
    until(lambda: not hosts.status("d"), "the stop")
    hosts.stop("d")

    def waits_because_of_the_removal():
        code, output = hosts.up("d", wait="6s")  # the daemon asks its seeds at the start, then every two seconds
        assert code == 3
        return "removed" in output["why"]

    until(waits_because_of_the_removal, "the reason")
    assert (added(hosts, "d"), sorted(hosts.votes("a"))) == (before, list("abc"))

    hosts("d", "leave", "--yes")
    grow(hosts, "d")


@pytest.mark.parametrize("keep_config", [True, False])
def test_a_wiped_host_takes_the_place_of_its_former_node(hosts, keep_config):
    hosts.found()
    node, version = added(hosts, "c")
    hosts.wipe("c", keep_config)
    assert hosts.up("c", wait="90s")[0] == 0
    hosts.settled("abc")
    assert added(hosts, "c") > (node, version)
    assert hosts.stored("c").node == node


def test_nodes_leave_when_they_stop_until_the_expected_number_remains(hosts):
    hosts.found("--leave-on-stop")
    grow(hosts, "de", "--leave-on-stop")
    hosts("e", "stop")
    hosts.settled("abcd")
    assert hosts.ask("d", "leave", "--yes") == {"outcome": "left"}
    hosts.settled("abc")
    hosts("c", "stop")
    hosts.together("ab")
    assert hosts.votes("a") == dict.fromkeys("abc", 1)
    hosts("e", "start", "--wait", "90s")
    hosts("c", "start", "--wait", "90s")
    hosts.settled("abce")


@pytest.mark.timing
def test_nodes_that_stop_simultaneously_all_stay_members(hosts):
    hosts.found("--leave-on-stop")
    grow(hosts, "d", "--leave-on-stop")
    before = {name: added(hosts, name) for name in "abcd"}
    for name in "abcd":
        hosts.signal(name, signal.SIGTERM)
    until(lambda: not any(map(hosts.pid, "abcd")), "the stops")
    hosts.up_together("abcd", "--leave-on-stop")
    hosts.settled("abcd")
    assert {name: added(hosts, name) for name in "abcd"} == before


def voters(hosts, at):
    return {name for name, votes in hosts.votes(at).items() if votes}


def with_two_standbys(hosts):
    hosts.found("--voters", "3")
    hosts.up_together("de", "--voters", "3")
    hosts.together("abcde")
    assert voters(hosts, "a") == set("abc")


def test_standbys_get_votes_before_a_stop_would_end_the_quorum(hosts):
    with_two_standbys(hosts)
    hosts.stop("a")
    hosts.stop("b")
    hosts.together("cde")
    assert hosts.status("c")["view"]["primary"]
    assert set(hosts.votes("c")) == set("abcde")


@pytest.mark.timing
def test_a_simultaneous_stop_of_voters_and_standbys_moves_no_vote(hosts):
    with_two_standbys(hosts)
    for name in "abcde":
        hosts.signal(name, signal.SIGTERM)
    until(lambda: not any(map(hosts.pid, "abcde")), "the stops")
    hosts.up_together("ab", "--voters", "3")
    assert voters(hosts, "a") == set("abc")


def test_reinstalled_seeds_found_no_cluster_beside_members_that_call_them(hosts):
    hosts.found(names="a", expect=1)
    hosts.up_together("bc", seeds="a", expect=1)
    hosts.settled("abc")
    hosts.wipe("a")
    hosts.together("bc")
    hosts.up("a", seeds="a", expect=0)
    hosts.waits("a", "has called this host")
    assert hosts.up("a", seeds="a", expect=1, wait="3s")[0] == 3
    hosts.waits("a", "has called this host")
    hosts.up_together("a", seeds="ab", expect=1)
    hosts.settled("abc")


def test_the_eviction_procedure_keeps_a_host_out_and_a_new_secret_admits_others(hosts):
    hosts.found(*REMOVE_AFTER)
    grow(hosts, "d")
    fingerprint, old = hosts.ask("a", "autopilot", "show")["secret"], hosts.env["VSYNC_SECRET"]
    revoked = hosts.ask("a", "autopilot", "revoke")
    assert (revoked["changed"], revoked["secret"], revoked["revoked"]) == (True, None, [fingerprint])
    assert not hosts.ask("b", "autopilot", "revoke")["changed"]
    hosts("a", "nodes", "remove", "d", "--yes")
    hosts("a", "keys", "rotate")
    assert hosts.stored("d").store.keys.key != hosts.stored("a").store.keys.key
    hosts.wipe("d")
    hosts.up("d")
    hosts.waits("d", NOT_ACCEPTED)
    assert "revoked" in hosts.refusal("a", "autopilot", "set", "--secret-variable")

    hosts("c", "stop")  # it still has the old secret in its seeds
    hosts("c", "start", "--wait", "90s")
    hosts.new_secret()
    assert hosts.ask("b", "autopilot", "set", "--secret-variable")["secret"] not in (None, fingerprint)
    grow(hosts, "e")
    hosts.waits("d", NOT_ACCEPTED)
    hosts.env["VSYNC_SECRET"] = old
    assert "revoked" in hosts.refusal("e", "autopilot", "set", "--secret-variable")


def test_autopilot_is_enabled_on_a_cluster_from_init(hosts):
    hosts.three("--force")
    hosts.settled("abc")
    assert hosts.ask("a", "autopilot", "show")["enabled"] is False
    hosts.up("d")
    hosts.waits("d", NOT_ACCEPTED)
    enable = "autopilot", "set", "--expect", "3", "--secret-variable"
    hosts.refusal("a", *enable[:-1])
    hosts.stop("c")
    hosts.together("ab")
    assert [hosts.ask("a", *enable)["changed"] for _ in range(2)] == [True, False]
    assert hosts.up("c", wait="90s")[0] == 0
    hosts.settled("abcd")
    changed = hosts.ask("d", "autopilot", "set", *REMOVE_AFTER)
    assert (changed["expect"], changed["remove_after_ms"]) == (3, 1000 * REMOVE_AFTER_S)
    assert hosts.ask("a", "autopilot", "set", "--never-remove")["remove_after_ms"] == 0


def test_invitations_key_rotation_and_moves_work_with_autopilot(hosts):
    hosts.found()
    hosts("d", "join", hosts.invite("a"))
    hosts.settled("abcd")
    hosts("b", "keys", "rotate")
    moved = f"{hosts.address('c')}:7500"
    hosts("c", "move", "--address", moved)
    hosts.settled("abcd")
    hosts("c", "stop")
    hosts("c", "start", "--wait", "90s")
    assert hosts.stored("c").own.addresses == (moved,)
    hosts.up_together("e")
    hosts.settled("abcde")


def test_a_backup_is_restored_while_the_other_wiped_hosts_are_waiting(hosts):
    hosts.found()
    hosts("a", "clients", "add", "app", "--user", "4000", "--output", "app.key")
    hosts("a", "backup", "saved")
    for name in "abc":
        hosts.wipe(name, keep_config=True)
    for name in "abc":
        hosts.up(name)
    hosts.waits("b", "has been a node")
    hosts("a", "restore", "saved", "--yes")
    hosts.waits("b", NOT_ACCEPTED)  # a backup has no join secret
    hosts("a", "autopilot", "set", "--expect", "3", "--secret-variable")
    hosts.settled("abc")

    def connect():  # the client port gets the keys a moment after the node
        with contextlib.suppress(vsync.NotConnected):
            return vsync.connect(f"vsync://{hosts.address('c')}?key={hosts.folder / 'app.key'}")

    with until(connect, "the restored client key") as client:
        assert client.status()["node"]["name"] == "c"


def test_a_restore_is_refused_beside_a_seed_that_has_joined_since_the_backup(hosts):
    hosts.found(names="a", expect=1)
    hosts("a", "backup", "saved")
    hosts.up_together("b", seeds="a", expect=1)
    hosts.wipe("a")
    until(lambda: not hosts.answer("b")["view"]["primary"], "b without a quorum")
    hosts.up("c", seeds="b", expect=1)
    hosts.waits("c", "has no quorum")
    assert hosts.address("b") in hosts.refusal("c", "restore", "saved", "--yes")
    assert hosts.stored("c") is None
