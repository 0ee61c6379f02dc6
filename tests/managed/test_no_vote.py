"""Hosts that never vote, and stops that need a standby, on real daemons."""

import pytest

import vsync
from tests.managed.seeded import SeededHosts
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long]

VOTERS = ("--voters", "3")


@pytest.fixture
def hosts():
    with SeededHosts() as hosts:
        yield hosts


def voters(hosts, at):
    return "".join(sorted(name for name, votes in hosts.votes(at).items() if votes))


def never_votes(hosts, at, name):
    status = until(lambda: (found := hosts.answer(at))["key_store"]["present"] and found, "the key store")
    (row,) = (row for row in status["nodes"] if row["name"] == name)
    store = status["key_store"]
    return not row["votes"] and row["id"] not in (*store["votes_due"], *store["autopilot"]["standbys"])


def five_founders(hosts):
    """Return their names in the order of their ids, so the voters come first."""
    hosts.up_together("abcde", *VOTERS, seeds="abcde")
    until(lambda: len(voters(hosts, "a")) == 3, "three voters")
    hosts.together("abcde")
    return sorted("abcde", key=lambda name: hosts.stored(name).node)


def test_a_founder_with_the_option_has_no_vote_also_after_its_removal(hosts):
    options = ("--remove-after", "5s")
    hosts.up("d", "--no-vote", *options, seeds="abcd")
    hosts.up_together("abc", *options, seeds="abcd")
    hosts.together("abcd")
    assert never_votes(hosts, "a", "d")
    hosts.kill("d")
    until(lambda: "d" not in hosts.votes("a"), "the removal")
    hosts.start("d")
    hosts.together("abcd")
    assert never_votes(hosts, "a", "d")


def test_joiners_and_running_members_can_be_kept_from_voting(hosts):
    hosts.found(*VOTERS)
    assert "at least 3 other hosts" in hosts.refusal("c", "up", "--seeds", hosts.address("a"), "--no-vote")
    hosts.up_together("c")  # without --voters, as the playbook now runs it
    assert hosts.ask("c", "autopilot", "show")["voters"] == 3
    hosts.env["VSYNC_NO_VOTE"] = "1"
    hosts.up_together("d")
    del hosts.env["VSYNC_NO_VOTE"]
    hosts.up_together("e")
    assert (never_votes(hosts, "a", "d"), never_votes(hosts, "a", "e")) == (True, False)
    hosts("a", "nodes", "set", "e", "--votes", "0")
    hosts("a", "autopilot", "set", "--voters", "0")
    assert (never_votes(hosts, "a", "d"), never_votes(hosts, "a", "e")) == (True, True)
    hosts("a", "nodes", "set", "e", "--votes", "1")
    assert voters(hosts, "a") == "abce"

    hosts.stop("c")
    hosts.up("c", "--no-vote")  # the command does not wait, so the daemon has to give the vote up
    until(lambda: voters(hosts, "a") == "abe", "the loss of the vote")


def test_a_refusal_says_that_the_daemon_keeps_the_option(hosts):
    hosts.found()
    assert "the daemon keeps trying" in hosts.refusal("c", "up", "--seeds", hosts.address("a"), "--no-vote")
    hosts.up_together("d")
    until(lambda: voters(hosts, "a") == "abd", "the loss of the vote")


def test_an_embedded_node_takes_the_option(hosts, tmp_path):
    hosts.found()
    where = {"seeds": hosts.address("a"), "address": hosts.address("d"), "state_dir": tmp_path}
    with vsync.Node("d", secret=hosts.env["VSYNC_SECRET"], no_vote=True, **where):
        assert never_votes(hosts, "a", "d")


def test_two_voters_that_stop_in_turn_leave_a_quorum(hosts):
    first, second, *rest = five_founders(hosts)
    hosts.stop(first)
    hosts.stop(second)
    hosts.together(rest)
    until(lambda: voters(hosts, rest[0]) == "".join(sorted(rest)), "the handover")
    assert len(hosts.votes(rest[0])) == 5


def test_scaling_five_founders_down_by_the_manual_keeps_the_quorum(hosts):
    """docs/kubernetes.md, if the pods with the highest ordinals have become voters."""
    names = five_founders(hosts)
    for count in (1, 2):
        gone, rest = names[count - 1], names[count:]
        hosts.stop(gone)

        def may_continue(gone=gone):
            rows = {row["name"]: (row["state"], row["votes"]) for row in hosts.ask(names[-1], "nodes")["nodes"]}
            return rows[gone][0] == "absent" and list(rows.values()).count(("member", 1)) == 3

        until(may_continue, f"the handover of {gone}")
    hosts.together(rest)
    until(lambda: voters(hosts, rest[0]) == "".join(sorted(rest)), "three voters")
