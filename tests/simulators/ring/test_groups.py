"""The rules of groups and dictionaries: each rejects a bad stream or history, and the seeds break none."""

from __future__ import annotations

from dataclasses import replace

import pytest

from tests.lab.ring.groups.histories import Operation, check_history
from tests.lab.ring.groups.mutants import MUTANTS
from tests.lab.ring.groups.rules import GroupRules
from tests.sim.checks import meet_all
from vsync import Message, Part, Process, View
from vsync.testing.evs_views import Violation

A, B, C = (Process(node, 7, "program") for node in (1, 2, 3))


def view(place, members, joined=(), left=(), *, why="", primary=True, parts=()):
    """``place``: the ring, then ``-`` for a transitional view or ``:`` for a join or a leave."""
    ring, lost = place.replace("-", ":").partition(":")[0], "-" in place
    joined = tuple(replace(each, reason="nodeup" if parts else "join") for each in joined)
    left = tuple(replace(each, reason=why or ("nodedown" if lost else "leave")) for each in left)
    return View("g", members, joined, left, primary, ring, place, lost, parts)


def message(sender, position, order="agreed", ring="1.1", number=None):
    return Message("g", sender, f"{ring}:{position}", f"{sender.node} {number or position} {order}".encode())


def judge(a=(), b=(), living=()):
    """A and B are in the group, and read these events."""
    rules, both = GroupRules("g"), view("1.1:2", (A, B), [B])
    for member, events in ((A, [view("1.1:1", (A,), [A]), both, *a]), (B, [both, *b])):
        for event in events:
            rules.read(rules.reader(member), event)
    rules.finish(living)
    return rules


def alone(me, other, primary=False):
    lost = view(f"1.1-{me.node}", (me,), left=[other], primary=primary)
    return [lost, view(f"{me.node}.2", (me,), primary=primary, parts=(Part((me,), "1.1", primary),))]


def merged(me, other, parts):
    return view("1.9", (A, B), [other], parts=parts)


def test_a_division_and_a_merge():
    parts = (Part((A,), "1.2", False), Part((B,), "2.2", False))
    first, lone = message(A, 3, "safe"), message(A, 4, "safe")
    a, b = alone(A, B), alone(B, A)
    a = [first, a[0], lone, a[1], view("1.2-1", (A,), primary=False), merged(A, B, parts)]
    judge(a, [b[0], first, b[1], view("2.2-2", (B,), primary=False), merged(B, A, parts)], living=[A, B])


STAY = view("1.1-1", (A, B))
BAD = {
    "one id, other members": ("CPG-G1", [view("1.1:3", (A, B, C), [C])], [view("1.1:3", (A, B))]),
    "members that do not follow": ("CPG-G1", [view("1.1:3", (A,), [C])], []),
    "a message twice": ("CPG-G2", [message(A, 3), message(A, 3)], []),
    "a sender's order": ("CPG-G2", [message(A, 3, number=9), message(A, 4, number=8)], []),
    "two orders": ("CPG-G2", [message(A, 3), message(B, 4)], [message(B, 4)]),
    "a leave that nobody has asked for": ("CPG-G3", [view("1.1:3", (A,), left=[B])], []),
    "a node down amid messages": ("CPG-G3", [view("1.1:3", (A,), left=[B], why="nodedown")], []),
    "a stranger leaves": ("CPG-G3", [view("1.1-1", (A, B), left=[C])], []),
    "a stranger sends": ("CPG-G4", [message(C, 3)], []),
    "a message missed": ("CPG-VS", [message(A, 3), STAY], [STAY]),
    "no transitional view": ("CPG-MERGE", [view("1.2", (A, B), parts=(Part((A, B), "1.1", True),))], []),
    "parts": ("CPG-MERGE", [STAY, view("1.2", (A, B), parts=(Part((A,), "", True), Part((B,), "", True)))], []),
    "a SAFE message that a member lacks": ("CPG-SAFE", [message(A, 3, "safe")], alone(B, A)),
    "primary through a ring of others": (
        "CPG-PRIMARY", [*alone(A, B, True), message(A, 1, ring="1.2")],
        [alone(B, A, True)[0], view("2.3", (B,), parts=(Part((B,), "1.1", True),))],
    ),
}  # fmt: skip


@pytest.mark.parametrize("case", BAD)
def test_a_bad_stream(case):
    rule, a, b = BAD[case]
    with pytest.raises(Violation) as caught:
        judge(a, b)
    assert caught.value.rule == rule, str(caught.value)


def test_a_ghost_at_the_end():
    with pytest.raises(Violation, match="CPG-G3"):
        judge(living=[A])


def test_a_send_that_is_confirmed_in_a_minority():
    sent = message(A, 3, "safe")
    rules = judge([alone(A, B)[0], sent])
    with pytest.raises(Violation, match="CPG-SAFE"):
        rules.confirmed(rules.reader(A), sent.data, True)


def call(verb, called, returned, value=0, result=None, expected=0, generation="one"):
    return Operation("k", verb, value, expected, called, returned, result, generation if returned else "")


@pytest.mark.parametrize(
    ("good", "history"),
    [
        (True, [call("set", 1, 4, 5), call("get", 2, 3, result=0), call("get", 5, 6, result=5)]),
        (True, [call("set", 1, None, 5), call("get", 2, 3, result=0), call("get", 5, 6, result=5)]),
        (True, [call("set", 1, 2, 5), call("get", 3, 4, result=0, generation="two")]),
        (False, [call("set", 1, 2, 5), call("get", 3, 4, result=0)]),
        (False, [call("cas", 1, 4, 5, result=True), call("cas", 2, 3, 6, result=True)]),
        (False, [call("set", 1, None, 5), call("delete", 2, 3, result=True), call("get", 4, 5, result=5)]),
    ],
)
def test_histories(good, history):
    if good:
        assert check_history(history, None) >= 2
    else:
        with pytest.raises(Violation, match="DICT-ORDER"):
            check_history(history, None)


@pytest.mark.long
def test_further_seeds_break_no_rule_and_meet_all_that_matters():
    wanted = (
        "merged views",
        "messages of lost members",
        "sends that are not safe",
        "flushes",
        "members that were too slow",
    )
    meet_all("groups", wanted, range(5, 101))


def test_every_rule_has_a_mutant():
    rules = {rule for rule, _, _ in BAD.values()}
    assert {mutant.origin for mutant in MUTANTS} == rules
