"""Nodes that never vote, on real node lists."""

import contextlib
from dataclasses import replace

import pytest

from tests.vsync.cluster.management.autopilot.cluster import AFTER_MS, Cluster, address
from vsync.cluster.keystore.contents import Invited, KeyStore
from vsync.cluster.management.autopilot import duties, non_voters, rules
from vsync.cluster.management.autopilot.duties import HANDOVER_MS
from vsync.cluster.management.changes import Draft
from vsync.cluster.management.invited_hosts import admit
from vsync.errors import RequestFailed
from vsync.quorum.node_changes import Change


def withhold(cluster, node):
    return cluster.apply(non_voters.withhold_vote(cluster.standing, cluster.store, node))


def set_voters(cluster, voters):
    autopilot = rules.configured(cluster.store.autopilot, None, False, None, None, voters)
    cluster.apply(Draft(replace(cluster.store, autopilot=autopilot)))


def gets_a_vote(cluster, node):
    """With every member voting, any node that may vote does so."""
    set_voters(cluster, 0)
    cluster.settle()
    return cluster.votes[node] > 0


@pytest.fixture(params=["by its option", "as a standby", "as a voter"])
def cluster(request):
    """Nodes 1 to 3 vote, and node 4 never does."""
    cluster = Cluster(voters=0 if request.param == "as a voter" else 3)
    cluster.join(4, no_vote=request.param == "by its option")
    cluster.settle()
    if request.param == "as a voter":
        cluster.apply(Draft(cluster.store, Change("set", 4, votes=0)))
    elif request.param == "as a standby":
        assert withhold(cluster, 4)
    cluster.settle()
    return cluster


def test_it_does_not_stand_in_for_an_absent_voter(cluster):
    assert duties.standbys(cluster.standing, cluster.store) == []
    cluster.lose(1)
    cluster.wait(HANDOVER_MS)
    assert cluster.settle() == []
    cluster.join(5)
    assert cluster.settle()[-1] == {1: 0, 2: 1, 3: 1, 4: 0, 5: 1}


def test_it_keeps_a_vote_that_an_operator_gives_it_just_after_its_entry():
    """That command changes only the node list."""
    cluster = Cluster(voters=3)
    cluster.join(4, no_vote=True)
    cluster.apply(Draft(cluster.store, Change("set", 4, votes=1)))
    cluster.settle()
    assert cluster.votes[4] == 1


def test_it_keeps_a_vote_that_an_operator_gives_it_just_after_it_has_joined_by_invitation():
    """The invitation is from ``vsync invite --no-vote``."""
    cluster = Cluster(voters=3)
    store = replace(cluster.store, invitations=(Invited(b"4", expires=60, replaces=0, votes=0),))
    host = {"host": b"host", "number": b"4", "name": "n4", "addresses": (address(4),), "cluster": b"", "was": 0}
    cluster.apply(admit(cluster.standing, store, "c", host, 0))
    cluster.processes[4] = 1
    cluster.apply(Draft(cluster.store, Change("set", 4, votes=1)))
    cluster.settle()
    assert cluster.votes[4] == 1


def test_it_gets_no_vote_from_voters_that_stop(cluster):
    set_voters(cluster, 3)
    for node in (5, 6):
        cluster.join(node)
    for node in (1, 2):
        cluster.stop(node)
    assert [cluster.votes[node] for node in (4, 5, 6)] == [0, 1, 1]


def test_it_gets_no_vote_when_the_number_of_voters_changes(cluster):
    for voters in (5, 0, 3, 4):
        set_voters(cluster, voters)
        cluster.settle()
        assert cluster.votes[4] == 0


def test_it_gets_no_vote_at_a_new_address(cluster):
    cluster.lose(4)
    cluster.enter(at=9, was=cluster.identity(4))
    cluster.processes[4] = 2
    assert not gets_a_vote(cluster, 4)


@pytest.mark.parametrize("resigns", [False, True], ids=["absent", "left with its stop"])
def test_it_gets_no_vote_after_an_automatic_removal(cluster, resigns):
    was = cluster.identity(4)
    if resigns:
        cluster.announce(4)
        assert cluster.resign(4)
    cluster.lose(4)
    cluster.wait(0 if resigns else AFTER_MS)
    cluster.settle()
    assert cluster.store.version <= 3
    cluster.store = KeyStore.unpack(cluster.store.packed)
    cluster.join(5, was=was)
    assert not gets_a_vote(cluster, 5)


def test_it_gets_no_vote_if_it_restarts_after_it_has_resigned(cluster):
    cluster.announce(4)
    assert cluster.resign(4)
    cluster.processes[4] = 2
    assert not gets_a_vote(cluster, 4)


def test_an_operator_can_undo_it_for_good(cluster):
    cluster.announce(4)
    cluster.resign(4)
    cluster.processes[4] = 2
    cluster.settle()
    cluster.apply(Draft(cluster.store, Change("set", 4, votes=1)))
    cluster.settle()
    assert cluster.votes[4] == 1
    was = cluster.identity(4)
    cluster.lose(4)
    cluster.wait(AFTER_MS)
    cluster.settle()
    cluster.join(5, was=was)
    assert gets_a_vote(cluster, 5)


def test_a_voter_that_gets_its_address_still_votes_and_it_still_does_not(cluster):
    voter, other = cluster.identity(3), cluster.identity(4)
    cluster.lose(3, 4)
    cluster.enter(at=4, was=voter)
    cluster.processes[4] = 2
    cluster.join(5, was=other)
    cluster.wait(HANDOVER_MS)
    assert (gets_a_vote(cluster, 4), gets_a_vote(cluster, 5)) == (True, False)


def test_a_new_disk_at_its_address_takes_after_it(cluster):
    cluster.lose(4)
    cluster.enter(at=4)
    cluster.processes[4] = 2
    assert not gets_a_vote(cluster, 4)


def test_repeating_the_command_changes_nothing(cluster):
    assert withhold(cluster, 4) is None


def test_a_voter_gives_its_vote_to_a_standby():
    cluster = Cluster(4, voters=3)
    cluster.settle()
    withhold(cluster, 1)
    assert cluster.settle()[-1] == {1: 0, 2: 1, 3: 1, 4: 1}


@pytest.mark.parametrize("is_announced", [False, True], ids=["the stop has begun", "it is announced"])
def test_a_voter_keeps_its_vote_while_another_voter_stops(is_announced):
    """A rollout of the option does this. The other voter may exit before a standby has got the vote."""
    cluster = Cluster(voters=3)
    for node in (4, 5):
        cluster.join(node)
    if is_announced:
        cluster.announce(2)
    else:
        cluster.stopping = (2,)
    with contextlib.suppress(RequestFailed):
        withhold(cluster, 1)
    cluster.lose(2)
    assert cluster.has_quorum
    cluster.processes[2], cluster.stopping = 2, ()
    assert withhold(cluster, 1)


def stands_in(cluster):
    cluster.lose(1)
    cluster.join(4)
    cluster.wait(HANDOVER_MS)
    cluster.settle()
    return lambda: withhold(cluster, 4)


def at_the_address_of_a_voter(cluster):
    cluster.lose(3)
    return lambda: cluster.enter(at=3, no_vote=True)


@pytest.mark.parametrize(
    ("nodes", "stage"),
    [
        (3, lambda cluster: lambda: withhold(cluster, 3)),
        (2, lambda cluster: lambda: cluster.join(3, no_vote=True)),
        (3, stands_in),
        (3, at_the_address_of_a_voter),
    ],
    ids=["one of three voters", "a joiner beside two", "it stands in for an absent voter", "it replaces a voter"],
)
def test_it_is_refused_if_fewer_than_three_hosts_could_vote(nodes, stage):
    attempt = stage(Cluster(nodes, expect=1, remove_after_ms=0, voters=3))
    with pytest.raises(RequestFailed, match="at least 3 other hosts"):
        attempt()


def test_a_host_with_the_option_does_not_inherit_several_votes():
    cluster = Cluster(5)
    cluster.apply(Draft(cluster.store, Change("set", 5, votes=2)))
    cluster.lose(5)
    with pytest.raises(RequestFailed, match="inherit"):
        cluster.enter(at=5, no_vote=True)
