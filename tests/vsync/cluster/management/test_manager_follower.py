"""A vote goes only to a node whose disk has a copy of the facts."""

from types import SimpleNamespace

import pytest

from tests.vsync.cluster.management.autopilot.cluster import Cluster
from vsync.cluster.management.changes import Draft
from vsync.cluster.management.manager import Follower
from vsync.ipc.reply import run_blocking
from vsync.quorum.node_changes import Change


@pytest.mark.parametrize(
    ("node", "votes", "lacking", "is_made"),
    [(3, 2, 3, False), (1, 2, 1, False), (3, 2, 2, True), (3, 0, 3, True), (3, 2, None, True)],
)
def test_only_the_node_that_gains_a_vote_needs_its_copy(node, votes, lacking, is_made):
    cluster = Cluster()
    standing = cluster.standing._replace(has_copies=lacking != 1)
    draft = Draft(cluster.store, Change("set", node, votes=votes))

    async def ask_all(peers, verb):
        state = {"view": standing.view, "has_state": True}
        return {peer: state | {"has_copies": peer.node != lacking} for peer in peers[1:]}

    me, members = SimpleNamespace(id=1), SimpleNamespace(ask_all=ask_all)
    duties = SimpleNamespace(next_vote=lambda standing, store: draft)
    follower = Follower(me, members, None, None, None, None, duties, None)
    assert run_blocking(follower._next_vote(standing, cluster.store)) == (draft if is_made else None)
