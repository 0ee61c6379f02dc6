"""What a primary view decides about admissions, stops and removals, on real node lists."""

from dataclasses import replace
from itertools import combinations

import pytest

from tests.vsync.cluster.management.autopilot.cluster import (
    AFTER_MS,
    NO_NODE,
    OTHER_SECRET,
    SECRET,
    Cluster,
    address,
)
from vsync.cluster.keystore.autopilot import Autopilot, Identity
from vsync.cluster.management.autopilot import rules
from vsync.cluster.management.autopilot.greetings import Verdict
from vsync.cluster.management.changes import Draft
from vsync.errors import RequestFailed
from vsync.quorum.due_votes import Due, still_due
from vsync.quorum.node_changes import Change
from vsync.transport.cluster_key import Keys
from vsync.types.node_list import Peer


def refusal(call, *args, **kwargs):
    with pytest.raises(RequestFailed) as raised:
        call(*args, **kwargs)
    return raised.value.code


# ---------------------------------------------------------------- admission


def test_a_new_host_gets_its_vote_when_it_is_a_member():
    cluster = Cluster()
    assert cluster.verdict(NO_NODE) is Verdict.MAY_ENTER
    cluster.enter(at=4)
    assert cluster.settle() == []
    assert cluster.votes[4] == 0
    cluster.processes[4] = 1
    assert cluster.settle() == [{1: 1, 2: 1, 3: 1, 4: 1}]


def test_a_repeated_request_changes_nothing():
    cluster = Cluster()
    assert cluster.enter(at=4) is not None
    assert cluster.enter(at=4) is None


def test_a_request_that_is_repeated_too_late_replaces_the_first_node():
    cluster = Cluster(remove_after_ms=0)
    cluster.enter(at=4)
    cluster.wait(1000 * rules.ENTRY_VALID_S)
    assert cluster.enter(at=4).beside.kind == "replace"
    assert len(cluster.store.invitations) == 1


def test_a_host_whose_entry_fails_for_an_hour_leaves_few_drafts():
    cluster = Cluster()
    request = {"host": b"host", "was": NO_NODE, "name": "new", "addresses": (address(4),), "cluster": b"cluster"}
    drafts = [rules.enter(cluster.standing, cluster.store, "c", request, now) for now in range(0, 3600, 10)]
    assert len({draft.store.digest for draft in drafts}) == 6


def test_a_name_that_is_taken_gets_a_suffix():
    cluster = Cluster()
    cluster.enter(at=4, name="n1")
    cluster.enter(at=5, name="n1", host=b"other")
    assert [peer.name for peer in cluster.node_list.peers[3:]] == ["n1-2", "n1-3"]
    assert len(rules.free_name("x" * 63, [Peer(1, "x" * 63, ())])) <= 63


def test_a_host_at_the_address_of_a_dead_node_replaces_it_and_the_old_disk_may_return():
    cluster = Cluster()
    assert refusal(cluster.enter, at=3) == "refused"
    cluster.lose(3)
    cluster.enter(at=3)
    assert cluster.votes == {1: 1, 2: 1, 3: 0}
    assert cluster.verdict(Identity(3, 0), b"old") is Verdict.MAY_ENTER


def test_after_a_move_the_old_copy_may_enter_as_a_new_node():
    cluster, was = Cluster(), Identity(3, 0)
    cluster.lose(3)
    assert cluster.verdict(was) is Verdict.LISTED
    cluster.enter(at=9, was=was)
    assert cluster.node_list.peer(3) == Peer(3, "new", (address(9),), 0)
    assert cluster.verdict(was) is Verdict.MAY_ENTER, "the host may have missed the reply"
    assert cluster.verdict(was, b"copy") is Verdict.MAY_ENTER


def test_a_node_that_an_operator_has_removed_is_refused():
    cluster = Cluster(4)
    cluster.lose(4)
    cluster.apply(Draft(cluster.store, Change("remove", 4)))
    assert cluster.verdict(Identity(4, 0)) is Verdict.REMOVED
    assert refusal(cluster.enter, at=9, was=Identity(4, 0)) == "refused"


def test_no_host_enters_another_cluster_or_during_a_key_rotation_or_under_policy_manual():
    cluster = Cluster()
    assert refusal(cluster.enter, at=4, cluster=b"other") == "refused"
    cluster.store = replace(cluster.store, keys=Keys(SECRET, OTHER_SECRET))
    assert refusal(cluster.enter, at=4) == "busy"
    cluster.node_list = cluster.node_list.under_policy(manual=True)
    assert refusal(cluster.enter, at=4) == "refused"


def test_a_host_enters_again_if_a_clone_with_its_id_has_taken_its_new_node():
    cluster = Cluster()
    cluster.enter(at=4)
    first = cluster.identity(4)
    cluster.enter(at=5)
    assert cluster.identity(4) != first
    assert cluster.verdict(first, b"its next id") is Verdict.MAY_ENTER


def test_a_host_gets_another_node_if_a_clone_with_its_id_is_a_member():
    cluster = Cluster()
    cluster.enter(at=4)
    cluster.processes[4] = 1
    cluster.enter(at=5)
    assert cluster.node_list.addresses[3:] == (address(4), address(5))


# ---------------------------------------------------------------- removal


def test_a_dead_node_is_removed_after_the_time_and_may_return():
    cluster = Cluster(4)
    cluster.lose(4)
    cluster.wait(AFTER_MS - 1)
    assert cluster.settle() == []
    cluster.wait(1)
    assert cluster.settle() == [{1: 1, 2: 1, 3: 1}]
    assert cluster.verdict(Identity(4, 0)) is Verdict.MAY_ENTER


@pytest.mark.parametrize("interruption", ["return", "no quorum"])
def test_the_time_begins_again(interruption):
    cluster = Cluster(4)
    cluster.lose(4)
    cluster.wait(AFTER_MS - 1)
    if interruption == "return":
        cluster.processes[4] = 2
    cluster.primary = interruption == "return"
    cluster.wait(AFTER_MS)
    cluster.primary = True
    cluster.processes.pop(4, None)
    cluster.wait(AFTER_MS - 1)
    assert cluster.settle() == []


def test_removals_stop_at_the_expected_number_and_begin_with_the_longest_absence():
    cluster = Cluster(5, expect=4)
    for node in (5, 4):
        cluster.lose(node)
        cluster.wait(AFTER_MS)
    assert cluster.settle() == [{1: 1, 2: 1, 3: 1, 4: 1}]


@pytest.mark.parametrize("reason", ["tie-breaker", "three votes"])
def test_a_node_that_no_single_change_can_remove_does_not_hold_up_the_others(reason):
    cluster = Cluster(7)
    cluster.apply(Draft(cluster.store, Change("set", 7, votes=0)))
    if reason == "tie-breaker":
        cluster.apply(Draft(cluster.store, Change("configure", 0, settings={"quorum.auto_tie_breaker": True})))
    else:
        for count in (2, 3):
            cluster.apply(Draft(cluster.store, Change("set", 1, votes=count)))
    for node in (1, 7):
        cluster.lose(node)
        cluster.wait(AFTER_MS)
    assert refusal(cluster.apply, Draft(cluster.store, Change("remove", 1))) == "invalid"
    cluster.settle()
    assert cluster.node_list.nodes == (1, 2, 3, 4, 5, 6)


@pytest.mark.parametrize("obstacle", ["no time", "override", "manual"])
def test_nothing_is_removed(obstacle):
    cluster = Cluster(4, remove_after_ms=0 if obstacle == "no time" else AFTER_MS)
    cluster.overridden = obstacle == "override"
    cluster.node_list = cluster.node_list.under_policy(manual=obstacle == "manual")
    cluster.lose(4)
    cluster.wait(100 * AFTER_MS)
    assert cluster.settle() == []


def test_a_node_that_dies_with_an_extra_vote_loses_that_and_is_removed():
    cluster = Cluster(4)
    cluster.apply(Draft(replace(cluster.store, due=(Due(1, 0, 2, 1),)), Change("set", 1, votes=2)))
    cluster.lose(1)
    cluster.wait(AFTER_MS)
    assert cluster.settle() == [{1: 1, 2: 1, 3: 1, 4: 1}, {2: 1, 3: 1, 4: 1}]


def test_the_extra_vote_is_taken_back_if_the_successor_fails():
    cluster = Cluster()
    cluster.lose(3)
    cluster.enter(at=4)
    cluster.processes[4] = 1
    cluster.wait(AFTER_MS)
    cluster.step()
    cluster.lose(4)
    assert cluster.settle() == [{1: 1, 2: 1, 3: 1, 4: 0}]


# ---------------------------------------------------------------- all histories of small clusters

MOST_NODES = 5
VOTER, WAITING, EXTRA = (1, 1), (0, 1), (2, 1)  #: the votes that a node has, and those that it is to have


def cluster_in(state, dead, expect):
    cluster = Cluster(len(state), expect)
    peers = tuple(replace(peer, votes=state[peer.node - 1][0]) for peer in cluster.node_list.peers)
    cluster.node_list = replace(cluster.node_list, peers=peers)
    due = tuple(Due(node, 0, has, gets) for node, (has, gets) in enumerate(state, 1) if has != gets)
    cluster.store = replace(cluster.store, due=due)
    cluster.lose(*dead)
    cluster.wait(AFTER_MS)
    return cluster


def state_of(cluster):
    gets = {each.node: each.gets for each in still_due(cluster.node_list, cluster.store.due)}
    return tuple((has, gets.get(node, has)) for node, has in cluster.votes.items())


def has_majority(counts, nodes):
    return 2 * sum(counts[node] for node in nodes) > sum(counts.values())


def primary_views(state):
    counts = {node: has for node, (has, _) in enumerate(state, 1)}
    views = (some for size in counts for some in combinations(counts, size))
    return [(present, set(counts) - set(present)) for present in views if has_majority(counts, present)]


def is_known_dead_end(members, dead):
    """``docs/design/autopilot.md`` describes both."""
    voters = sorted(each for each in members if each != WAITING)
    return (voters, dead) == ([EXTRA], [VOTER]) or (sorted(members), dead) == ([VOTER, EXTRA, EXTRA], [])


@pytest.mark.long
@pytest.mark.parametrize("expect", [2, 3, 4])
def test_no_change_makes_a_failure_fatal_and_enough_members_end_with_one_vote_each(expect):
    """Between any two changes a host may join or replace a voter, and any nodes may die or return."""
    todo = [(VOTER,) * size for size in range(expect, MOST_NODES + 1)]
    seen = set(todo)
    while todo:
        state = todo.pop()
        following = {(*state, WAITING)} if len(state) < MOST_NODES else set()
        for present, dead in primary_views(state):
            following |= {(*state[: n - 1], WAITING, *state[n:]) for n in dead if state[n - 1] == VOTER}
            cluster = cluster_in(state, dead, expect)
            before = cluster.votes
            if cluster.step():
                following.add(state_of(cluster))
                for failed in (0, *present):
                    left = set(present) - {failed}
                    assert has_majority(cluster.votes, left) or not has_majority(before, left), (state, left)
                cluster.settle()
            elif len(present) >= max(expect, 3) and (dead or set(state) != {VOTER}):
                assert is_known_dead_end([state[n - 1] for n in present], [state[n - 1] for n in dead]), state
        todo += following - seen
        seen |= following
    assert {each for state in seen for each in state} == {VOTER, WAITING, EXTRA}


# ---------------------------------------------------------------- leaving with a stop


def test_a_node_that_has_resigned_is_removed_as_soon_as_it_is_absent():
    cluster = Cluster(4, remove_after_ms=0)
    assert not cluster.resign(4), "it has not announced its stop"
    cluster.announce(4)
    assert cluster.announce(4) is None
    assert cluster.resign(4)
    assert cluster.votes[4] == 0
    assert cluster.settle() == []
    cluster.lose(4)
    assert cluster.settle() == [{1: 1, 2: 1, 3: 1}]
    assert cluster.store.autopilot.stopping == ()


def test_the_smallest_cluster_has_no_announcements():
    assert Cluster().announce(3) is None


@pytest.mark.parametrize("third", ["stopping", "absent"])
def test_a_node_stays_unless_enough_voters_are_members_and_are_not_stopping(third):
    cluster = Cluster(4)
    cluster.announce(4)
    if third == "stopping":
        cluster.announce(3)
    else:
        cluster.lose(3)
    assert not cluster.resign(4)
    cluster.processes[3] = 2
    assert cluster.resign(4), "an announcement does not apply to the next process"


def test_a_stopping_node_waits_for_the_settle_time_after_the_last_announcement():
    cluster, announcements = Cluster(5), rules.Announcements(5, 10)
    looks = [announcements.have_settled(cluster.standing, cluster.store, 0)]
    for now, node in ((1, 5), (5, 4), (14, 4), (15, 4)):
        cluster.announce(node)
        looks.append(announcements.have_settled(cluster.standing, cluster.store, now))
    assert looks == [True, False, False, False, True]


def test_stopping_nodes_resign_in_the_order_of_their_ids():
    cluster, waits = Cluster(5), {node: rules.Announcements(node, 0) for node in (4, 5)}
    cluster.announce(5)
    cluster.announce(4)

    def turns():
        return [node for node, wait in waits.items() if wait.is_turn(cluster.standing, cluster.store, 0)]

    assert turns() == [4]
    cluster.resign(4)
    assert turns() == [4, 5]


def test_a_stopping_node_does_not_wait_for_one_that_has_to_stay():
    cluster = Cluster(4)
    cluster.announce(3)
    cluster.announce(4)
    assert rules.Announcements(4, 0).is_turn(cluster.standing, cluster.store, 0)


def test_a_node_that_restarts_before_its_removal_gets_its_vote_back():
    cluster = Cluster(4)
    cluster.announce(4)
    cluster.resign(4)
    cluster.processes[4] = 2
    assert cluster.settle()[-1] == {1: 1, 2: 1, 3: 1, 4: 1}


@pytest.mark.parametrize(("at", "was"), [(4, NO_NODE), (9, Identity(4, 0))], ids=["wiped", "renumbered"])
def test_the_replacement_of_a_node_that_has_resigned_gets_a_vote_and_can_leave(at, was):
    cluster = Cluster(4)
    cluster.announce(4)
    cluster.resign(4)
    cluster.lose(4)
    cluster.enter(at, was)
    cluster.processes[4] = 2
    assert cluster.settle() == [{1: 1, 2: 1, 3: 1, 4: 1}]
    cluster.announce(4)
    assert cluster.resign(4)


# ---------------------------------------------------------------- settings


def test_a_new_secret_revokes_the_previous_one_for_good():
    before = Autopilot(SECRET, 3, AFTER_MS)
    assert rules.configured(before, SECRET, False, None, None) == before
    assert rules.configured(before, None, False, 5, 0) == Autopilot(SECRET, 5, 0)
    assert rules.configured(before, None, True, None, None) == Autopilot(None, 3, AFTER_MS, (SECRET.fingerprint,))
    after = rules.configured(before, OTHER_SECRET, False, None, None)
    assert (after.secret, after.revoked) == (OTHER_SECRET, (SECRET.fingerprint,))
    assert refusal(rules.configured, after, SECRET, False, None, None) == "invalid"
