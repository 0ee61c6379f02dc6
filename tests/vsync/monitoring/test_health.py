"""Findings from made-up statuses: limits, false alarms, and what the tests of incidents do not stage."""

from __future__ import annotations

import re
from dataclasses import replace
from pathlib import Path

import click
import pytest

from tests.vsync.some_statuses import NODES, S, cluster, key_store
from vsync.cli.commands import cli
from vsync.cli.render import troubles
from vsync.monitoring.health import CHECKS, Level, findings, level
from vsync.monitoring.health.configuration import pending_restart
from vsync.monitoring.health.finding import Details, Site, warning
from vsync.monitoring.health.network import closed_direct_paths
from vsync.monitoring.health.remedies import CODES, UNCERTAINTY, with_remedy
from vsync.monitoring.health.sick_hosts import SYMPTOMS
from vsync.monitoring.metrics.metric import NODE
from vsync.ring.states import Reason
from vsync.services.status import ViewHistory
from vsync.types.status.problem import HINTS, Problem
from vsync.types.views import ClusterConfig, Member, Peer, QuorumResult, RingId, View
from vsync.wire.call_frame import Symptom


@pytest.fixture
def status():
    """Of node a in a healthy cluster with three links."""
    links = [{"node": node, "link": link, "state": "up"} for node in (2, 3) for link in range(3)]
    return cluster() | {"transport": {"links": links}}


@pytest.mark.parametrize(
    ("fact", "cause"),
    [
        ({"pauses": {"last_us": 20 * S, "last_ago_us": 30 * S}}, "a stalled for 20 s, 30 s ago"),
        ({"disk": {"state": "slow", "slow_us": 20 * S}}, "is slow: a write took 20 s"),
        ({"disk": {"state": "failed"}}, "has failed"),
        ({"disk": {"state": "full"}, "no_inodes": True}, "has run out of inodes"),
        ({"unwritable": True}, "cannot write to its state directory"),
        ({"runtime_full": True}, "runtime directory is full"),
        ({"clock_offset_us": -30 * S}, "the clock of a is 30 s behind"),
        ({"version": "1.1"}, "1.0 at b, c; 1.1 at a"),
        ({"loss": [{"source": n, "target": 1, "percent": 18.0} for n in (2, 3)]}, "the host of a loses packets"),
        ({"loss": [{"source": 2, "target": 1, "percent": 3.0}]}, "the path between a and b loses 3 %"),
        ({"small_only": [[2, 1]]}, "b gets small packets from a but no large ones over link 1"),
        ({"dropped": [{"id": 3, "ago_us": 20 * S, "why": "x"}]}, "c dropped out of the cluster 20 s ago"),
        ({"hears": []}, "a does not hear b, c"),
        ({"links_down": [[2, 1], [3, 1]]}, "link 1 is down between a and b, c: 2 links are left"),
    ],
)
def test_a_fact_is_a_warning_while_it_is_fresh(status, fact, cause):
    status["facts"][0] |= fact
    (found,) = findings(status)
    assert (found.level, cause in found.cause, bool(found.remedy)) == (Level.WARNING, True, True), found
    status["facts"][0]["fresh"] = False
    assert findings(status) == []


@pytest.mark.parametrize(
    "fact",
    [
        {"pauses": {"last_us": S, "last_ago_us": 301 * S}},
        {"clock_offset_us": 9 * S},
        {"hears": [], "uptime_us": S},
        {"disk": {"state": "none"}},
    ],
)
def test_no_false_alarm(status, fact):
    status["facts"][2] |= fact
    assert findings(status) == []


@pytest.mark.parametrize(("left", "checks"), [((1, 2, 3, 3), []), ((3, 3, 3, 3), ["ring"])])
def test_a_ring_that_keeps_breaking_is_not_a_rolling_restart(status, left, checks):
    status["history"] = [{"ago_us": S, "left": [node], "joined": [], "text": ""} for node in left]
    assert [each.check for each in findings(status)] == checks


@pytest.mark.parametrize(
    ("reason", "seconds", "code"),
    [("recovery", 0, 2), ("lease", 1, 0), ("lease", 3, 2), ("horizon", 9, 0), ("transfer", 1, 0),
     ("transfer", 9, 1), ("draining", 0, 1)],
)  # fmt: skip
def test_what_grants_wait_for(status, reason, seconds, code):
    status["services"]["dlm"]["waiting"] = [{"for": reason, "since_us": seconds * S, "text": "x", "remedy": "y"}]
    assert level(findings(status)) == code


def test_the_worst_comes_first_and_no_override_is_advised_while_the_others_run(status):
    status["view"]["primary"] = status["nodes"][1]["member"] = status["nodes"][2]["member"] = False
    status["transport"]["keys"] = [{"node": 1, "next_key": "k", "previous_key": None}]
    assert [(each.level, each.check) for each in findings(status)] == [(2, "quorum"), (1, "members"), (1, "keys")]
    assert "bootstrap" not in str(findings(status))


def test_groups_and_other_services_may_use_any_key(status):
    status["services"]["group"] = {"findings": [{"level": "critical", "cause": "forged"}]}
    status["services"]["other"] = {"findings": 3, "waiting": [1, {}], "notice": []}
    assert findings(status) == []


@pytest.mark.parametrize(
    ("code", "absent", "is_offered"),
    [("waits_for_all", "c", True), ("waits_for_all", "bc", False), ("no_quorum", "c", False)],
)
def test_a_cluster_that_waits_for_an_interrupted_join_is_told_how_to_finish_it(code, absent, is_offered):
    """With any other absent node, the override could make a second primary view."""
    found = warning("quorum", code, "no quorum", *absent, removable=dict.fromkeys(absent, 1))
    steps = [step for step in with_remedy(found, Site(managed=True, node="a")).steps if step.when == "joining"]
    expected = [("keep_off", "", ""), ("run", "a", "vsync bootstrap --override"), ("join", "c", "")]
    assert [(step.action, step.host, step.command) for step in steps] == (expected if is_offered else [])


def make_sick(status, node, absent, cause, seconds=7, symptom="slow"):
    status["ring"]["sick_nodes"] = [{"node": node, "symptom": symptom, "failures": 2, "probation_us": seconds * S}]
    status["services"]["dlm"]["keep_ms"] = 10000
    if len(absent) != 1:
        status["view"]["primary"], status["quorum"] = False, cluster(primary=False)["quorum"]
    status["absent"] = [{"id": each, "name": NODES[each], "cause": cause, "text": cause} for each in absent]
    for each in absent:
        status["nodes"][each - 1]["member"] = False
        status["facts"][each - 1]["fresh"] = cause in ("apart", "cut")


@pytest.mark.parametrize(
    ("node", "absent", "cause", "codes", "host"),
    [
        (3, [3], "apart", ["on_probation"], "a"),
        (3, [3], "silent", ["on_probation"], "a"),
        (3, [3], "died", ["on_probation", "absent_died"], "a"),
        (1, [2, 3], "apart", ["no_quorum_here", "on_probation"], "a member"),
        (1, [2, 3], "silent", ["no_quorum_here", "on_probation"], "a member"),
    ],
)
def test_a_probation_is_named_and_no_node_is_given_up(status, node, absent, cause, codes, host):
    make_sick(status, node, absent, cause)
    found = {each.code: each for each in findings(status)}
    assert list(found) == codes
    assert not re.search("nodes remove|power it on|bootstrap", str(found))
    assert found["on_probation"].remedy.endswith(f"on {host}: vsync nodes end-probation {NODES[node]}")
    words = rf"{NODES[node]} is on probation for another 7 s.* too late.* no locks.* keep_ms \(10 s\)"
    assert re.search(words, found["on_probation"].cause)
    assert re.search(words, " ".join(troubles(status)))


@pytest.mark.parametrize("symptom", [*SYMPTOMS, "of_a_later_release"])
def test_a_node_that_is_kept_out_has_no_probation_to_end(status, symptom):
    make_sick(status, 3, [3], "apart", seconds=0, symptom=symptom)
    (found,) = findings(status)
    assert (found.code, [step.action for step in found.steps]) == ("kept_out", ["look"])


def test_a_broken_path_explains_why_a_node_is_kept_out(status):
    make_sick(status, 3, [3], "cut", seconds=0)
    status["facts"][2]["hears"] = [2]
    assert [each.code for each in findings(status)] == ["path_one_way", "absent_cut"]


def test_metrics_name_the_sick_node(status):
    metrics = [each for each in NODE if each.name in ("vsync_sick", "vsync_probation_seconds")]
    assert [each.samples(status) for each in metrics] == [[], []]
    make_sick(status, 3, [3], "apart")
    assert [row for each in metrics for row in each.samples(status) if row[1]] == [(["c", "slow"], 1), (["c"], 7)]


def test_every_symptom_has_words_and_a_row_in_the_manual():
    page = (Path(__file__).parents[3] / "docs/reference/codes.md").read_text()
    section = page.partition("\n## Symptoms\n")[2].partition("\n#")[0]
    assert set(SYMPTOMS) == {each.name.lower() for each in Symptom}
    assert [symptom for symptom in SYMPTOMS if f"\n| `{symptom}` |" not in section] == []


def test_the_page_has_every_check():
    page = (Path(__file__).parents[3] / "docs/reference/codes.md").read_text()
    page = page.partition("\n## Checks\n")[2].partition("\n#")[0]
    assert [check for check in CHECKS if f"\n| `{check}` |" not in page] == []


@pytest.mark.parametrize(
    ("older", "newer"),
    [("0.7.0", "0.8.0.dev0"), ("0.8.0.dev9", "0.8.0rc1"), ("0.8.0rc1", "0.8.0"), ("0.9.0", "0.10.0")],
)
def test_check_and_status_name_the_nodes_that_need_the_upgrade(status, older, newer):
    assert not list(troubles(status))
    for row in status["facts"]:
        row["version"] = newer if row["name"] == "b" else older
    assert [each.remedy for each in findings(status)] == [f"upgrade a, c to {newer}, one node at a time"]
    assert list(troubles(status)) == [f"Upgrade a, c to {newer}"]


@pytest.mark.parametrize("version", ["0.6.0", "0.6.0.post1", "x"])
def test_a_node_that_is_older_than_the_last_release_is_critical(status, version):
    status["facts"][1]["version"] = version
    (found,) = findings(status)
    assert (found.level, found.code, found.steps[0].action) == (Level.CRITICAL, "version_too_old", "upgrade")
    assert found.cause.startswith(f"b runs {version}")


def test_no_host_is_blamed_for_a_node_that_is_too_old(status):
    make_sick(status, 3, [3], "apart")
    status["facts"][2]["version"] = "0.5.0"
    assert [each.code for each in findings(status)] == ["version_too_old"]


@pytest.mark.parametrize(("reason", "codes"), [(Reason.NODES, []), (Reason.TOKEN_LOST, ["ring_unstable"])])
def test_views_that_commands_cause_are_no_breaks_even_if_another_node_began_them(status, reason, codes):
    history, config = ViewHistory(), ClusterConfig("c", 1, (Peer(1, "a", ("127.0.0.1:1",)),))
    told = f"{Reason.JOIN.value} (node 2): {reason.value}"
    for _ in range(6):
        history.add(View(RingId(1, 1), (Member(1, 1),), (), (), QuorumResult(True), False, told, {}), config, 0)
    status["history"] = history.rows(S)
    assert [each.code for each in findings(status)] == codes


@pytest.mark.parametrize(
    ("site", "start", "variable"),
    [
        (Site(), "start vsyncd on c, or the program that embeds the node", ""),
        (Site(systemd=True), "on c: systemctl start vsyncd", ""),
        (Site(managed=True, systemd=True), "on c: vsync start", ""),
        (
            Site(managed=True, directory="/n 1", needs_url=True),
            "on c: vsync start --dir DIR",
            "VSYNC_URL='/n 1'/vsyncd.sock ",
        ),
    ],
)
def test_commands_fit_the_kind_of_cluster(status, site, start, variable):
    status["nodes"][2]["member"] = status["facts"][2]["fresh"] = False
    status["absent"] = [{"id": 3, "cause": "left", "text": "left gracefully"}]
    (found,) = findings(status, replace(site, node="a"))
    assert found.remedy == f"{start}; or if c is permanently gone: on a: {variable}vsync nodes remove c"


def test_a_node_that_has_only_just_started_does_not_blame_the_ports():
    """Every new node logs this hint before it has met the others."""
    assert "if it persists, open the ports" in Problem("not_joined", "cause").text(managed=True)


@pytest.mark.parametrize("code", sorted(HINTS.keys() - {"nodes_differ"}))
def test_a_managed_cluster_gets_no_remedy_for_files(status, code):
    problem = Problem(code, "cause")
    status["ring"]["refused"] = [{"node": 9, "why": problem.text(True), "problem": problem.row(True)}]
    (found,) = findings(status, Site(managed=True))
    assert found.code == code
    assert not re.search(r"nodes add|key file|\[\[nodes", found.remedy + problem.text(True))


def test_a_code_of_a_later_release_gets_the_hint_of_its_daemon(status):
    status["ring"]["refused"] = [
        {"node": 9, "why": "", "problem": {"code": "new", "cause": "x: set y", "hint": "z"}}
    ]
    assert [(each.cause, each.remedy) for each in findings(status)] == [("a sender is refused: x: set y", "z")]


def test_the_machine_at_a_members_address_is_not_told_to_leave(status):
    problem = Problem("replaced", "cause", address="10.0.0.2:7410")
    status["ring"]["refused"] = [{"node": 2, "why": "", "problem": problem.row(True)}]
    assert findings(status, Site(managed=True))[0].steps[0].host == "the refused machine"


def test_a_key_change_can_be_finished_without_a_node_that_has_lost_its_disk(status):
    status["key_store"] = {"present": False, "changing_key": True, "trouble": "", "votes_settled": True}
    status["nodes"][2]["member"] = False
    commands = {step.when: step.command for step in findings(status)[-1].steps}
    assert commands == {"": "vsync keys rotate", "gone": "vsync keys rotate --force"}


@pytest.mark.parametrize("site", [Site(node="a"), Site(managed=True, directory="/n", node="a", member="a")])
def test_every_code_has_steps_and_their_commands_exist(site):
    details = dict.fromkeys(Details.__annotations__.keys() - {"command", "address"}, "x")
    details |= {
        "removable": {"b": 2},
        "everyone": ["a", "b"],
        "links": 2,
        "present_votes": 1,
        "vote_changes": [("b", 1)],
        "as_node": "c c:1 --id 3",
        "setting": "k=1",
    }
    for code in sorted(CODES):
        steps = with_remedy(warning("daemon", code, "cause", "b", **details), site).steps
        assert steps, code
        for words in (step.command.split()[1:] for step in steps if step.command.startswith("vsync ")):
            command = cli
            while isinstance(command, click.Group):
                command = command.commands[words.pop(0)]
            command.make_context(code, words)  # raises for an unknown option or a missing argument


@pytest.mark.parametrize(
    ("cause", "seen", "code", "is_certain"),
    [
        ("left", "closed", "absent_left", True),
        ("silent", "silent", "absent_silent", False),
        ("silent", "closed", "absent_not_running", False),
        ("silent", "stalled", "absent_stalled", False),
        ("silent", "same", "ring_port_closed", False),
    ],
)
def test_a_finding_says_whether_its_cause_is_a_guess(cause, seen, code, is_certain):
    (found,) = (each.as_dict() for each in findings(cluster(absent="c", cause=cause, seen=seen)))
    assert (found["code"], found["certain"], not found["uncertainty"]) == (code, is_certain, is_certain)


def test_each_remedy_that_blames_a_firewall_or_a_cable_is_marked_as_a_guess():
    details = dict.fromkeys(Details.__annotations__.keys() - {"command"}, "")
    details |= {"removable": {}, "links": 1}
    found = [with_remedy(warning("daemon", code, "cause", "b", **details), Site()) for code in CODES]
    guesses = {each.code for each in found if re.search("firewall|cable|open .*port|switch port", each.remedy)}
    assert {"join_port_closed", "ring_port_closed", "link_down"} <= guesses <= UNCERTAINTY.keys()


def test_each_uncertainty_belongs_to_a_code():
    assert UNCERTAINTY.keys() - CODES == {"daemon_no_answer", "daemon_refused"}  # their hint is the remedy


@pytest.mark.parametrize(("installed", "codes"), [("1.1", ["restart_pending"]), ("1.0", []), ("0.9", [])])
def test_a_daemon_that_is_older_than_the_installed_release_needs_a_restart(status, installed, codes):
    assert [each.code for each in pending_restart(status, installed)] == codes


@pytest.mark.parametrize(
    ("cause", "seen", "hosts"),
    [("never_heard", "closed", "abc"), ("left", "closed", ""), ("never_heard", None, "")],
)
def test_nodes_that_have_never_heard_each_other_may_all_have_moved(cause, seen, hosts):
    """A cluster with static configuration has no ``vsync move``."""
    found = findings(cluster(absent="bc", primary=False, cause=cause, seen=seen))[0]
    moves = [(step.host, step.command) for step in found.steps if step.when == "all_moved"]
    assert moves == [(host, "vsync move a=ADDRESS b=ADDRESS c=ADDRESS") for host in hosts]


@pytest.mark.parametrize(
    ("seen", "on_probation", "codes"),
    [
        (None, False, ["packet_loss", "absent_lossy"]),
        ("same", False, ["packet_loss", "absent_lossy"]),
        (None, True, ["packet_loss", "on_probation"]),
    ],
)
def test_packet_loss_explains_a_silent_path_a_closed_port_and_a_probation(seen, on_probation, codes):
    status = cluster(absent="c", cause="cut", seen=seen)
    status["facts"].append(cluster()["facts"][2] | {"hears": [1]})
    status["facts"][0]["loss"] = [{"source": 3, "target": node, "percent": 30.0} for node in (1, 2)]
    if on_probation:
        make_sick(status, 3, [3], "cut", symptom="deaf")
    found = findings(status)
    assert [each.code for each in found] == codes
    assert not re.search("firewall|overload", " ".join(each.remedy for each in found))


@pytest.mark.parametrize(
    ("fact", "remedies"),
    [
        ({}, ["open UDP port 7410 of c for the other nodes"]),
        ({"version": "0.9.0"}, ["open UDP port 7410 of c for the other nodes"]),
        ({"uptime_us": S}, []),
    ],
)
def test_a_closed_direct_path_is_a_note(status, fact, remedies):
    for link in status["transport"]["links"]:
        link["path"] = "direct" if (link["node"], link["link"]) == (2, 0) else "tcp"
    status["facts"][2] |= fact
    found = [with_remedy(each, Site()) for each in closed_direct_paths(status)]
    assert ([each.remedy for each in found], level(found)) == (remedies, Level.OK)


@pytest.mark.parametrize(("incarnation", "has_exited"), [(1, False), (2, True)])
def test_a_process_that_returns_has_not_exited(incarnation, has_exited):
    """Another machine with its address refuses connections, too."""
    peers = tuple(Peer(node, NODES[node], (f"127.0.0.1:{node}",)) for node in (1, 2))
    history, config, me = ViewHistory(), ClusterConfig("c", 1, peers), Member(1, 1)
    for members in ((me, Member(2, 1)), (me,), (me, Member(2, incarnation))):
        reason = f"{Reason.CONNECTION.value} (node 2)"
        history.add(View(RingId(1, 1), members, (), (), QuorumResult(True), False, reason, {}), config, 0)
    assert [(node, "exited" in why) for node, _, why in history.dropped(S)] == [(2, has_exited)]


def test_a_host_that_loses_packets_does_not_take_the_others_for_dead():
    status = cluster(absent="bc", primary=False, cause="silent")
    status["facts"][0]["loss"] = [{"source": node, "target": 1, "percent": 30.0} for node in (2, 3)]
    assert [each.code for each in findings(status)] == ["no_quorum_lossy", "packet_loss", "absent_lossy"]


@pytest.mark.parametrize(("seen", "code"), [("silent", "join_port_closed"), ("no_tls", "join_port_no_tls")])
@pytest.mark.parametrize("voters", [3, 0])
def test_a_blocked_standby_means_that_votes_cannot_move(seen, code, voters):
    autopilot = {"admits": True, "expect": 3, "remove_after_ms": 0, "voters": voters}
    status = cluster(votes=(1, 1, 1, 0 if voters else 1))
    status["key_store"] = key_store(join_ports=[{"node": 4, "seen": seen}], autopilot=autopilot)
    (found,) = findings(status)
    assert (found.code, "votes cannot move" in found.cause) == (code, bool(voters))


def test_hosts_that_are_up_at_their_old_addresses_are_started_before_any_is_moved():
    status = cluster(absent="bc", primary=False, cause="never_heard", seen="closed")
    status["key_store"]["join_ports"][1]["seen"] = "silent"
    found = findings(status, Site(managed=True, systemd=True, node="a"))[0]
    commands = [(step.when, step.host, step.command.split()[1]) for step in found.steps if step.command]
    assert (found.code, commands[:2]) == ("no_quorum", [("", "b", "start"), ("all_moved", "a", "move")])


def test_a_member_tells_of_a_probation_that_only_another_member_knows():
    """The command to end it must run there, too."""
    status = cluster(absent="c", cause="apart")
    row = {"node": 3, "symptom": "slow", "failures": 2, "probation_us": 7 * S}
    status["facts"][1] |= {"primary": True, "sick_nodes": [row]}
    (found,) = findings(status)
    assert (found.code, found.steps[-1].host) == ("on_probation", "b")
    status["facts"][1]["fresh"] = False
    assert [each.code for each in findings(status)] == ["absent_apart"]
    back = cluster()
    back["facts"][1] |= {"primary": True, "sick_nodes": [row]}
    assert findings(back) == []


def test_a_member_says_that_it_waits_after_a_failed_attempt_to_admit_a_node():
    status = cluster(absent="c", cause="apart")
    status["ring"]["backoff"] = {"3": 4 * S}
    (found,) = findings(status)
    assert (found.code, "tries again in 4" in found.cause) == ("absent_apart", True)
