"""How many nodes may still fail, under each policy."""

from __future__ import annotations

import itertools

import pytest

from vsync.monitoring.health.votes import margin

LAST_MAN = "last_man_standing"


def status(votes, absent="", policy="majority", tie=False, not_named=(), primary=True, **more):
    nodes = [
        {"id": number, "name": name, "votes": each, "member": name not in absent}
        for number, (name, each) in enumerate(zip("abcdefg", votes, strict=False), 1)
    ]
    return {
        "view": {"primary": primary},
        "nodes": nodes,
        "quorum": {"policy": policy, "auto_tie_breaker": tie},
        "services": {"nodes": {"manual": {"not_named": not_named}}} if policy == "manual" else {},
        **more,
    }


@pytest.mark.parametrize(
    ("given", "at_once", "needed", "words"),
    [
        (status([1]), 0, "a", "every member"),
        (status([1] * 3), 1, "", "any member may fail"),
        (status([1] * 5), 2, "", "any 2 members may fail"),
        (status([1] * 5, "de"), 0, "abc", "every member"),
        (status([1] * 5, "cde"), 0, "ab", "every member"),  # an operator has overridden the quorum
        (status([3, 1, 1]), 0, "a", "needs a"),
        (status([1, 1, 0]), 0, "ab", "needs a, b"),
        (status([1, 1, 1, 0, 0]), 1, "", "any member"),
        (status([1] * 4, "d"), 0, "abc", "every member"),
        (status([1] * 4, "d", tie=True), 0, "a", "needs a"),
        (status([0, 1, 1], tie=True), 0, "b", "needs b"),
        (status([1] * 5, policy=LAST_MAN), 2, "", "simultaneously, or 3 one after another"),
        (status([1] * 5, "de", LAST_MAN), 1, "", "any member"),
        (status([1] * 5, "abc", LAST_MAN, tie=True), 0, "d", "needs d"),
        (status([1] * 2, policy="two_node"), 1, "", "STONITH"),
        (status([1] * 2, "a", "two_node"), 0, "b", "every member"),
        (status([1] * 4, "d", "none"), 2, "", "unsafe"),
        (status([1] * 3, policy="manual", not_named=["c"]), 0, "ab", "vsync view set"),
        (status([1] * 3, transport={"corosync": {}}), 1, "", "if corosync keeps its quorum"),
    ],
)
def test_each_policy(given, at_once, needed, words):
    found = margin(given)
    assert (found.at_once, "".join(found.needed)) == (at_once, needed)
    assert words in found.text


def test_without_quorum_there_is_no_number():
    assert margin(status([1] * 3, "bc", primary=False)) is None
    assert margin(status([1] * 3, view=None)) is None


def primary(base, rest, tie):
    """The rule of docs/quorum.md. ``base`` has the votes that count, by node."""
    have, every = 2 * sum(base[node] for node in rest), sum(base.values())
    return have > every or (tie and have == every and min(node for node in base if base[node]) in rest)


def in_turn(votes, members, policy, tie):
    base = {node: votes[node] for node in (members if policy == LAST_MAN else votes)}
    rests = [members - {node} for node in members]
    return min(1 + in_turn(votes, rest, policy, tie) if primary(base, rest, tie) else 0 for rest in rests)


@pytest.mark.parametrize("tie", [False, True])
@pytest.mark.parametrize("policy", ["majority", LAST_MAN])
@pytest.mark.long(except_every=3)
def test_the_numbers_are_those_of_the_worst_choice_of_nodes(policy, tie):
    for weights, absent in itertools.product(itertools.product(range(3), repeat=5), ("", "a")):
        votes = dict(zip("abcde", weights, strict=True))
        members = set(votes) - set(absent)
        base = {node: votes[node] for node in (members if policy == LAST_MAN else votes)}
        if not any(base.values()) or not primary(base, members, tie):
            continue
        fatal = (
            len(lost)
            for count in range(6)
            for lost in itertools.combinations(members, count)
            if not primary(base, members - set(lost), tie)
        )
        found = margin(status(weights, absent, policy, tie))
        assert (found.at_once, found.in_turn) == (next(fatal) - 1, in_turn(votes, members, policy, tie)), votes
