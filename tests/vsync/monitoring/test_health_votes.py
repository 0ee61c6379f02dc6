"""``vsync check`` warns if one failure would take the quorum, and its changes of votes remove that risk."""

import itertools

import pytest

from tests.vsync.some_statuses import NODES, S, cluster, key_store
from vsync.monitoring.health import findings
from vsync.monitoring.health.finding import Site
from vsync.quorum.node_changes import overlap
from vsync.types.node_list import NodeList, Peer


def at_risk(status):
    return next((each for each in findings(status, Site(managed=True)) if each.code == "quorum_at_risk"), None)


def commands(found, when=""):
    return [step.command.removeprefix("vsync ") for step in found.steps if step.command and step.when == when]


@pytest.mark.parametrize(
    ("votes", "changes"),
    [((1, 1, 0), ["c 1"]), ((2, 1, 1), ["a 1"]), ((1, 0, 0), ["b 1", "c 1"]), ((4, 1, 1, 1), ["a 3", "a 2"])],
)
@pytest.mark.parametrize("policy", ["majority", "last_man_standing", "manual"])
def test_uneven_votes_are_a_warning(votes, changes, policy):
    (found,) = findings(cluster(votes, policy=policy), Site(managed=True))
    assert (found.code, found.level) == ("quorum_at_risk", 1)
    assert commands(found) == ["nodes set {} --votes {}".format(*each.split()) for each in changes]


@pytest.mark.parametrize(
    ("votes", "policy"),
    [
        *itertools.product([(1,), (1, 0), (1, 1), (1, 1, 1), (1, 1, 1, 1), (1, 1, 1, 0), (2, 2, 1)], ["majority"]),
        ((1, 1, 1), "last_man_standing"),
        ((1, 1, 1), "manual"),
        ((1, 1, 0), "two_node"),
        ((1, 0, 0), "none"),
    ],
)
def test_no_false_alarm(votes, policy):
    assert findings(cluster(votes, policy=policy)) == []


def test_absent_nodes_count_only_if_the_policy_counts_them():
    found = at_risk(cluster([1] * 5, absent="de"))
    assert [step.action for step in found.steps] == ["wait"]
    assert not at_risk(cluster([1] * 5, absent="de", policy="last_man_standing"))
    assert not at_risk(cluster([1] * 5, absent="e"))


def test_nodes_outside_the_manual_list_do_not_count():
    status = cluster([1] * 5, absent="de", policy="manual")
    status["services"]["nodes"] = {"manual": {"not_named": ["d", "e"]}}
    assert findings(status) == []


def test_votes_are_changed_only_on_request_if_an_absent_voter_is_the_cause():
    found = at_risk(cluster((1, 1, 1, 0, 0), absent="c"))
    assert (commands(found), commands(found, "delayed")) == ([], ["nodes set d --votes 1", "nodes set e --votes 1"])


def test_the_tie_breaker_is_off_while_votes_change():
    switch = "config set quorum.auto_tie_breaker="
    expected = [f"{switch}false", "nodes set c --votes 1", f"{switch}true"]
    assert commands(at_risk(cluster((1, 1, 0), tie_breaker=True))) == expected


def test_votes_that_the_tie_breaker_holds_back_are_one_finding():
    status = cluster((1, 0, 0), tie_breaker=True) | {"key_store": key_store(votes_due=[2, 3])}
    assert [each.code for each in findings(status)] == ["votes_held_back"]


@pytest.mark.parametrize("votes", [(1, 0, 0), (2, 0, 0), (2, 1, 0), (2, 1, 1)])
def test_a_join_is_no_alarm_unless_its_votes_are_stuck(votes):
    status = cluster(votes) | {"key_store": key_store(votes_settled=False)}
    assert findings(status | {"since_us": 2 * S}) == []
    assert at_risk(status | {"since_us": 31 * S})


@pytest.mark.parametrize(("size", "absent"), [(3, ""), (4, ""), (4, "d"), (5, "e")])
@pytest.mark.long(except_every=3)
def test_all_small_clusters_are_judged_right_and_cured_by_changes_that_the_nodes_accept(size, absent):
    def survives(votes, failed):
        return 2 * sum(each for name, each in votes.items() if name not in (*absent, failed)) > sum(votes.values())

    def survives_any(votes):
        return all(survives(votes, name) for name in votes)

    def node_list(votes):
        return NodeList.of_file([Peer(n, NODES[n], (f"h:{n}",), each) for n, each in enumerate(votes.values(), 1)])

    for weights in itertools.product(range(4), repeat=size):
        votes = dict(zip(NODES.values(), weights, strict=False))
        if not survives(votes, None):
            continue
        found = at_risk(cluster(weights, absent))
        assert (found is None) == survives_any(votes), weights
        changes = [*commands(found), *commands(found, "delayed")] if found else []
        for _, _, name, _, number in map(str.split, changes):
            before, votes = votes, votes | {name: int(number)}
            assert survives(votes, None), weights
            assert overlap(node_list(before), node_list(votes)), weights
        assert survives_any(votes) or (absent and not changes), weights
