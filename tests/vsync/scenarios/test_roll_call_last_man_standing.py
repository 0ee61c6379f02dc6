"""Under ``last_man_standing`` the roll call counts the votes of the installed ring, as the quorum does."""

from tests.lab.ring.simulator.host import SESSION
from tests.vsync.scenarios.broken_paths import primary
from tests.vsync.scenarios.sick_nodes import flap, isolate, kill, running, sick, until_primary
from vsync.types.settings import QuorumConfig

POLICY = QuorumConfig(policy="last_man_standing")


def shrunk(size, *gone, quorum=POLICY, **options):
    cluster = running(size, quorum=quorum, **options)
    for node in gone:
        kill(cluster, node)
        cluster.advance(1)
    return cluster


def test_two_of_the_last_three_members_exclude_the_third_within_a_token_timeout():
    cluster = shrunk(5, 4, 5)
    isolate(cluster, 3)
    until_primary(cluster, [1, 2], 1.1)


def test_the_tie_breaker_is_the_lowest_voter_of_the_ring():
    cluster = shrunk(3, 1, quorum=QuorumConfig(policy="last_man_standing", auto_tie_breaker=True))
    isolate(cluster, 3)
    until_primary(cluster, [2], 1.1)


def test_a_ring_whose_members_have_no_vote_survives_an_override():
    cluster = shrunk(3, 1, quorum=QuorumConfig(policy="last_man_standing", auto_tie_breaker=True), votes=(1, 0, 0))
    cluster.advance(3)
    assert primary(cluster) == []
    cluster[2].request(SESSION, 7, "node", "bootstrap", {"override": True})
    until_primary(cluster, [2, 3], 1)


def test_a_node_that_keeps_breaking_the_ring_is_put_on_probation_although_it_has_no_vote():
    cluster = shrunk(3)
    flap(cluster, 3, times=2)
    assert primary(cluster) == [1, 2]
    assert sick(cluster[1])[3]["probation_us"] > 0
    until_primary(cluster, [1, 2, 3], 9)


def test_a_node_on_probation_does_not_replace_a_member():
    """It was not in the last primary view. The cluster continues when the member returns."""
    cluster = shrunk(3)
    flap(cluster, 3, times=2)
    kill(cluster, 2)
    cluster.advance(3)
    assert (primary(cluster), cluster[1].view.nodes) == ([], (1, 3))
    cluster[2].start()
    until_primary(cluster, [1, 2, 3], 2)
