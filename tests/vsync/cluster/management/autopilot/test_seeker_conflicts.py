"""Whose verdict stops a node, and what is reported instead."""

from dataclasses import replace

import pytest

from vsync.cluster.keystore.autopilot import Autopilot, Identity
from vsync.cluster.keystore.contents import KeyStore
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.management.autopilot.greetings import Running, Verdict
from vsync.cluster.management.autopilot.seeker import Enter, Own, Pledge, Run, Seeker, Stop, Wait
from vsync.transport.cluster_key import ClusterKey, Keys
from vsync.types.node_list import NodeList, Peer

STORE = KeyStore(1, b"cluster", Keys(ClusterKey.generate()), "")
SEED = "10.0.0.2:7410"
OWN = Own("c", "terms", "n1", ("10.0.0.1:7410",), Autopilot(ClusterKey.generate(), 3))


def nodes(version, added):
    return NodeList(version, tuple(Peer(n, f"n{n}", (f"10.0.0.{n}:7410",)) for n in added), tuple(added.values()))


def node_1():
    """Its list has lost node 3."""
    stored = StoredNode("c", 1, nodes(5, {1: 0, 2: 0}), b"", STORE)
    return Seeker(Pledge(b"id", former=True), stored, lambda: b"new", lambda: STORE)


def says(verdict, node_list, cluster=b"cluster", who=(2, 0)):
    return {SEED: Running("terms", cluster, Identity(*who), verdict, node_list)}


REMOVAL = says(Verdict.REMOVED, nodes(7, {2: 0, 4: 6}))


def test_a_removed_node_neither_starts_nor_keeps_running():
    assert isinstance(node_1().decide(OWN, REMOVAL, {}), Wait)
    assert [node_1().review(OWN, REMOVAL, {}, is_primary) for is_primary in (False, True)] == [Stop(True)] * 2


def test_a_retired_node_stops_also_with_a_quorum_and_enters_again():
    seeker, answers = node_1(), says(Verdict.MAY_ENTER, nodes(6, {2: 0}))
    assert seeker.review(OWN, answers, {}, True) == Stop(False)
    assert isinstance(seeker.decide(OWN, {SEED: "silent"}, {}), Wait)
    assert isinstance(seeker.decide(OWN, answers, {}), Enter)


def test_silence_prevents_no_start_and_revokes_no_verdict():
    seeker, silence = node_1(), {SEED: "silent"}
    assert isinstance(seeker.decide(OWN, silence, {}), Run)
    seeker.decide(OWN, REMOVAL, {})
    assert isinstance(seeker.decide(OWN, silence, {}), Wait)


def test_a_node_that_the_operator_adds_again_may_run():
    seeker = node_1()
    seeker.decide(OWN, REMOVAL, {})
    assert isinstance(seeker.decide(OWN, says(Verdict.REMOVED, nodes(8, {1: 8, 2: 0})), {}), Run)


BASELESS = {
    "an older list": (nodes(4, {2: 0}), b"cluster", "other_list"),
    "the same version": (nodes(5, {2: 0}), b"cluster", "other_list"),
    "a branch that still has node 3": (nodes(9, {2: 0, 3: 0}), b"cluster", "other_list"),
    "another cluster, as after a restore": (nodes(9, {2: 0}), b"other", "other_cluster"),
}


@pytest.mark.parametrize("verdict", [Verdict.REMOVED, Verdict.MAY_ENTER])
@pytest.mark.parametrize("case", BASELESS)
def test_any_other_verdict_stops_nothing_and_is_a_conflict_when_it_is_repeated(case, verdict):
    node_list, cluster, kind = BASELESS[case]
    seeker, answers = node_1(), says(verdict, node_list, cluster)
    assert isinstance(seeker.decide(OWN, answers, {}), Run)
    assert isinstance(seeker.review(OWN, answers, {}, False), Run)
    assert not seeker.conflicts
    assert isinstance(seeker.review(OWN, answers, {}, True), Run)
    assert seeker.conflicts == {SEED: kind}
    assert seeker.question(OWN, SEED)["conflict"] == (OWN.addresses[0], kind)
    seeker.review(OWN, {SEED: "silent"}, {}, True)
    assert not seeker.conflicts


def test_the_own_view_shows_that_the_stored_list_is_not_the_newest():
    own_view = {OWN.addresses[0]: replace(says(Verdict.LISTED, nodes(7, {1: 0, 2: 0}))[SEED], who=Identity(1, 0))}
    assert isinstance(node_1().review(OWN, REMOVAL, own_view, True), Run)


@pytest.mark.parametrize(
    ("answers", "is_conflict"),
    [
        (says(Verdict.LISTED, nodes(2, {1: 0, 2: 0, 3: 0}), who=(3, 0)), True),
        (says(Verdict.NO_QUORUM, None, who=(3, 0)), False),
        (says(Verdict.LISTED, nodes(6, {1: 0, 2: 0, 4: 6}), who=(4, 6)), False),
        (says(Verdict.LISTED, nodes(5, {1: 0, 2: 0}).moved({1: (SEED,)}), who=(1, 0)), True),
    ],
    ids=["removed", "removed, without a quorum", "new", "a copy"],
)
def test_a_seed_that_lists_this_node_can_be_in_a_second_primary_view(answers, is_conflict):
    seeker = node_1()
    seeker.review(OWN, answers, {}, True)
    assert bool(seeker.suspected) == is_conflict
