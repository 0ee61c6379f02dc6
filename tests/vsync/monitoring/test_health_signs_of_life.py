"""No remedy asks the operator to vouch for other nodes while one of them shows a sign of life."""

import re

import pytest

from tests.vsync.some_statuses import NODES, S, cluster
from vsync.monitoring.health import findings
from vsync.transport.refused_peers import SHOWN_US, Refusals
from vsync.types.status.problem import Problem

PROBLEMS = [
    Problem("no_quorum", "only 1 of 3 votes"),
    Problem("waits_for_all", "wait_for_all"),
    Problem("not_begun", "new", "2 more must join, or run vsync bootstrap"),
    Problem("word_unmet", "absent: b c", "vsync view set a --off b --off c"),
]


def refusal(node, code):
    return [{"node": node, "why": "", "problem": Problem(code, "cause").row(managed=True)}]


SIGNS = {
    "an unknown caller with another key": lambda s: s["transport"].update(refused=refusal(None, "other_key")),
    "a caller that is not listed": lambda s: s["ring"].update(refused=refusal(4, "unlisted")),
    "a caller during a key change": lambda s: s["transport"].update(other_key_calls=True),
    "a node that is cut off": lambda s: s["absent"][0].update(cause="cut"),
    "a node in corosync's group": lambda s: s["transport"].update(
        corosync={"group": [1, 2], "problem": None, "timers": None}
    ),
    "a node that has just started": lambda s: s["facts"][0].update(uptime_us=S),
    "a join port that was not probed": lambda s: s["key_store"]["join_ports"].pop(),
    **{
        f"a join port: {seen}": lambda s, seen=seen: s["key_store"]["join_ports"][0].update(seen=seen)
        for seen in ("same", "primary", "behind", "foreign", "other_key", "no_tls", "stalled")
    },
}


def alone(problem):
    status = cluster(absent="bc", primary=False, cause="silent", seen="silent")
    status["quorum"]["problem"] = problem.row(managed=True)
    return status


def offers_override(status):
    return any(re.search("bootstrap|--off", each.remedy) for each in findings(status))


@pytest.mark.parametrize("sign", SIGNS)
def test_a_sign_withholds_every_kind_of_override(sign):
    for status in map(alone, PROBLEMS):
        assert offers_override(status)
        SIGNS[sign](status)
        assert not offers_override(status)


def test_the_condition_of_an_override_covers_nodes_that_this_one_does_not_know():
    (condition,) = {step.condition for step in findings(alone(PROBLEMS[0]))[0].steps if step.when == "gone"}
    assert "including any that were added while this one was away" in condition


@pytest.mark.parametrize(
    ("votes", "emptied", "dead", "removed"),
    [
        ((1, 1, 1), "bc", "", "b"),
        ((1, 1, 1), "b", "c", "c"),
        ((1, 1, 1, 1), "cd", "", ""),
        ((1, 1, 1, 1, 1), "cde", "", "c"),
        ((1, 1, 1, 1, 1), "bcd", "e", "ebc"),
        ((1, 1, 1, 0), "bcd", "", "b"),
    ],
)
def test_after_lost_disks_the_removals_end_before_a_waiting_host_can_rejoin(votes, emptied, dead, removed):
    status = cluster(votes, absent=emptied + dead, primary=False, cause="died", seen="silent")
    status["quorum"]["problem"] = PROBLEMS[0].row(managed=True)
    status["key_store"]["autopilot"] = {"admits": True, "expect": 3, "remove_after_ms": 0, "voters": 0}
    for row in status["key_store"]["join_ports"]:
        row["seen"] = "waiting" if NODES[row["node"]] in emptied else "silent"
    steps = [step for each in findings(status) for step in each.steps if step.host == "a" or not dead]
    commands = ["vsync bootstrap --override", *(f"vsync nodes remove {name}" for name in removed)]
    assert [step.command for step in steps if step.command] == commands


def test_a_caller_with_another_key_is_remembered_for_a_while():
    refusals = Refusals()
    assert not refusals.other_key_calls(0)
    refusals.note_other_key(S)
    assert [refusals.other_key_calls(now) for now in (2 * S, S + SHOWN_US)] == [True, False]
    assert refusals.rows(2 * S) == []
