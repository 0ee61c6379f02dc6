"""Which nodes vote as hosts come and go, on real node lists."""

from dataclasses import replace
from itertools import permutations

import pytest

from tests.vsync.cluster.management.autopilot.cluster import AFTER_MS, Cluster
from vsync.cluster.management.autopilot import duties, rules
from vsync.cluster.management.autopilot.duties import HANDOVER_MS
from vsync.cluster.management.changes import Draft
from vsync.quorum.node_changes import Change


def with_newcomer(**options):
    """Node 3 has just gone, and node 4 has joined."""
    cluster = Cluster(**options)
    cluster.lose(3)
    cluster.join(4)
    return cluster


def with_standbys(**options):
    cluster = Cluster(voters=3, **options)
    for node in (4, 5, 6):
        cluster.join(node)
    assert cluster.settle() == []
    return cluster


def voters_after(cluster, ms=HANDOVER_MS):
    cluster.wait(ms)
    cluster.settle()
    assert max(cluster.votes.values()) == 1
    assert not duties.is_pending(cluster.standing, cluster.store)
    return [node for node, count in cluster.votes.items() if count]


def set_votes(cluster, node, count):
    cluster.apply(Draft(cluster.store, Change("set", node, votes=count)))


# ---------------------------------------------------------------- handover


@pytest.mark.parametrize("remove_after_ms", [0, 600_000])
def test_a_waiting_member_gets_the_vote_of_an_absent_node_within_seconds(remove_after_ms):
    cluster = with_newcomer(remove_after_ms=remove_after_ms)
    cluster.wait(HANDOVER_MS - 1)
    assert cluster.settle() == []
    cluster.wait(1)
    assert [list(each.values()) for each in cluster.settle()] == [
        [2, 1, 1, 0],
        [2, 1, 1, 1],
        [2, 1, 0, 1],
        [1, 1, 0, 1],
    ]
    assert cluster.store.version == 2


def test_a_voter_that_returns_regains_its_vote_and_its_successor_keeps_its_own():
    cluster = with_newcomer()
    assert voters_after(cluster) == [1, 2, 4]
    cluster.processes[3] = 2
    assert voters_after(cluster, 0) == [1, 2, 3, 4]


@pytest.mark.parametrize("nodes", [3, 5])
def test_an_absent_voter_keeps_its_vote_while_no_member_is_waiting(nodes):
    cluster = Cluster(nodes, expect=1, remove_after_ms=0)
    cluster.lose(nodes)
    assert voters_after(cluster) == list(range(1, nodes + 1))


@pytest.mark.parametrize("obstacle", ["override", "stop", "announced stop", "manual"])
def test_no_vote_is_handed_over(obstacle):
    cluster = with_newcomer()
    cluster.overridden = obstacle == "override"
    cluster.stopping = (2,) if obstacle == "stop" else ()
    cluster.node_list = cluster.node_list.under_policy(manual=obstacle == "manual")
    if obstacle == "announced stop":
        cluster.announce(2)
    assert voters_after(cluster) == [1, 2, 3]


# ---------------------------------------------------------------- readiness


def test_only_the_first_readiness_waits_for_a_handover():
    cluster, readiness = with_newcomer(), duties.Readiness(4)

    def is_ready():
        named = replace(cluster.node_list, key_store=cluster.store.digest)
        readiness.observe(cluster.standing._replace(node_list=named), cluster.store)
        return not readiness.awaits_votes

    assert not is_ready()
    cluster.wait(HANDOVER_MS)
    assert [is_ready() for _ in iter(cluster.step, None)] == [False, False, False, True]
    cluster.lose(2)
    cluster.join(5)
    assert duties.is_pending(cluster.standing, cluster.store)
    assert is_ready()


def is_ready_after_start(cluster, node):
    readiness, named = duties.Readiness(node), replace(cluster.node_list, key_store=cluster.store.digest)
    readiness.observe(cluster.standing._replace(node_list=named), cluster.store)
    return not readiness.awaits_votes


@pytest.mark.parametrize("gone", [(), (3,)], ids=["a join", "a handover"])
def test_a_restarted_voter_is_ready_although_a_change_is_stuck(gone):
    """One blocked join port, or one member without the table, holds up every change."""
    cluster = Cluster()
    cluster.lose(*gone)
    cluster.join(4)
    assert [is_ready_after_start(cluster, node) for node in (1, 2, 4)] == [True, True, False]


def test_a_restarted_voter_is_not_ready_while_a_member_has_an_extra_vote():
    cluster = with_newcomer()
    cluster.wait(HANDOVER_MS)
    cluster.step()
    cluster.processes[3] = 2
    cluster.wait(0)
    assert not is_ready_after_start(cluster, 3)
    cluster.settle()
    assert is_ready_after_start(cluster, 3)


def test_a_restarted_voter_is_not_ready_while_a_standby_still_votes_for_it():
    cluster = with_standbys()
    cluster.lose(1)
    assert voters_after(cluster) == [2, 3, 4]
    cluster.processes[1] = 2
    cluster.wait(0)
    assert [is_ready_after_start(cluster, 1) for _ in iter(cluster.step, None)] == [False, True]


def test_a_handover_is_pending_while_a_voter_is_still_stopping():
    cluster = with_standbys()
    cluster.stopping = (1,)
    assert duties.is_pending(cluster.standing, cluster.store)


# ---------------------------------------------------------------- standbys


def test_the_loss_of_all_standbys_costs_no_vote():
    cluster = with_standbys()
    assert duties.standbys(cluster.standing, cluster.store) == [4, 5, 6]
    cluster.lose(4, 5, 6)
    assert voters_after(cluster) == [1, 2, 3]
    cluster.wait(AFTER_MS)
    assert cluster.settle()[-1] == {1: 1, 2: 1, 3: 1}


@pytest.mark.parametrize("how", ["returns", "is replaced at its address"])
def test_a_standby_votes_only_while_the_voter_is_away(how):
    cluster = with_standbys()
    cluster.lose(1)
    assert voters_after(cluster) == [2, 3, 4]
    if how != "returns":
        cluster.enter(at=1)
    cluster.processes[1] = 2
    assert voters_after(cluster, 0) == [1, 2, 3]
    assert duties.standbys(cluster.standing, cluster.store) == [4, 5, 6]


@pytest.mark.parametrize("expect", [3, 5])
def test_surplus_founders_stand_by(expect):
    cluster = Cluster(5, expect, voters=3)
    assert voters_after(cluster, 0) == [1, 2, 3]
    cluster.store = replace(
        cluster.store, autopilot=rules.configured(cluster.store.autopilot, None, False, None, None, 0)
    )
    assert voters_after(cluster, 0) == [1, 2, 3, 4, 5]
    assert cluster.store.version == 2


def test_a_standby_leaves_with_its_stop_and_a_voter_stays():
    cluster = with_standbys()
    for node in (1, 6):
        cluster.announce(node)
    assert not cluster.resign(1)
    cluster.processes[1] = 2
    assert cluster.resign(6)
    cluster.lose(6)
    assert cluster.settle() == [{1: 1, 2: 1, 3: 1, 4: 0, 5: 0}]
    assert cluster.store.updated(cluster.node_list).autopilot.manual == ()


@pytest.mark.parametrize(
    ("gone", "leaving", "voters"),
    [((), (1, 2), [3, 4, 5]), ((), (1, 2, 3), [4, 5, 6]), ((), (1, 2, 4), [3, 5, 6]), ((1,), (2,), [3, 4, 5])],
    ids=["two voters", "all voters", "two voters and a standby", "just after another voter"],
)
def test_scaling_down_by_several_voters_keeps_the_quorum(gone, leaving, voters):
    cluster = with_standbys()
    cluster.lose(*gone)
    for node in leaving:
        cluster.announce(node)
    assert [cluster.resign(node) for node in leaving] == [True] * len(leaving)
    cluster.lose(*leaving)
    assert 2 * sum(cluster.votes[node] for node in cluster.processes) > sum(cluster.votes.values())
    assert voters_after(cluster) == voters


@pytest.mark.parametrize("standbys_announce", [True, False])
def test_a_stop_of_all_nodes_gives_no_standby_a_vote(standbys_announce):
    cluster = with_standbys()
    before, leaving = cluster.votes, range(1, 7 if standbys_announce else 4)
    cluster.stopping = () if standbys_announce else (4, 5, 6)
    for node in leaving:
        cluster.announce(node)
    assert not any(map(cluster.resign, leaving))
    assert cluster.votes == before


# ---------------------------------------------------------------- stops without leaving


@pytest.mark.parametrize("steps", range(5), ids="after {} steps of the handover".format)
@pytest.mark.parametrize("second", [2, 3])
def test_two_voters_that_stop_in_turn_leave_a_quorum_with_two_standbys(second, steps):
    cluster = Cluster(5, voters=3)
    cluster.settle()
    cluster.stop(1)
    cluster.wait(HANDOVER_MS)
    for _ in range(steps):
        cluster.step()
    cluster.stop(second)
    assert cluster.has_quorum
    assert cluster.votes[second] > 0
    assert not any(row.resigned for row in cluster.store.autopilot.stopping)
    assert voters_after(cluster) == sorted(cluster.processes)


def test_a_stop_that_leaves_a_quorum_changes_nothing():
    cluster = with_standbys()
    before = cluster.node_list
    for node in (4, 1, 5):
        cluster.stop(node)
    assert cluster.node_list == before


def test_a_simultaneous_stop_of_all_nodes_moves_no_vote():
    """The second voter has heard of the first one's stop, and hears of the others while it waits."""
    cluster = with_standbys()
    before, cluster.stopping = cluster.votes, (1,)
    assert cluster.apply(rules.announce_stop(cluster.standing, cluster.store, 2, leaves=False))
    cluster.stopping = (1, 3, 4, 5, 6)
    cluster.stop(2)
    assert cluster.votes == before


def test_standbys_that_are_too_few_for_a_quorum_get_no_vote():
    cluster = Cluster(4, expect=1, voters=3)
    cluster.settle()
    for node in (1, 2):
        cluster.stop(node)
    assert cluster.votes == {1: 1, 2: 1, 3: 1, 4: 0}


def test_a_leaving_member_does_not_wait_for_one_that_has_decided_to_stay():
    cluster = with_standbys()
    for node in (4, 5):
        cluster.announce(node)
    announcements = rules.Announcements(5, 0)
    assert not announcements.is_turn(cluster.standing, cluster.store, 0)
    cluster.stopping = (4,)
    assert announcements.is_turn(cluster.standing, cluster.store, 0)


@pytest.mark.parametrize("founded_with", [3, 5], ids="--voters {}".format)
def test_scaling_five_founders_down_by_the_manual_keeps_the_quorum_whatever_their_ids(founded_with):
    """docs/kubernetes.md: each pod is removed when three members have one vote each."""
    for removed in permutations(range(1, 6), 2):
        cluster = Cluster(5, remove_after_ms=600_000, voters=founded_with)
        cluster.settle()
        lowered = rules.configured(cluster.store.autopilot, None, False, None, None, 3)
        cluster.store = replace(cluster.store, autopilot=lowered)
        cluster.settle()
        for node in removed:
            cluster.lose(node)  # the steps must not depend on a graceful stop
            assert cluster.has_quorum
            cluster.wait(HANDOVER_MS)
            while [cluster.votes[each] for each in cluster.processes].count(1) != 3:
                assert cluster.step()
                assert cluster.has_quorum
        assert voters_after(cluster) == sorted(cluster.processes)


# ---------------------------------------------------------------- operators


@pytest.mark.parametrize("overtaken", [False, True], ids=["", "overtaken by a join"])
def test_a_node_to_which_an_operator_has_given_a_vote_is_preferred(overtaken):
    cluster = with_standbys()
    set_votes(cluster, 6, 1)
    if overtaken:
        cluster.join(7)
    assert voters_after(cluster, 0) == [1, 2, 6]
    cluster.lose(6)
    assert voters_after(cluster) == [1, 2, 3]
    cluster.processes[6] = 2
    assert voters_after(cluster, 0) == [1, 2, 6]


def test_a_node_whose_vote_an_operator_has_taken_gets_none_until_the_operator_gives_it_back():
    cluster = with_standbys()
    for node in (3, 4):
        set_votes(cluster, node, 0)
        cluster.settle()
    cluster.lose(5)
    assert voters_after(cluster) == [1, 2, 6]
    set_votes(cluster, 3, 1)
    cluster.settle()
    set_votes(cluster, 4, 1)
    assert voters_after(cluster) == [1, 3, 4]
