"""What becomes of a host that shows an invitation."""

from __future__ import annotations

import contextlib
from dataclasses import replace
from typing import Any

import pytest

from tests.vsync.key_stores import PLAIN, managed_list, standing
from vsync.cluster.keystore.contents import Invited
from vsync.cluster.management.invited_hosts import admit
from vsync.errors import RequestFailed
from vsync.quorum.due_votes import Due, still_due
from vsync.quorum.node_changes import Change, Situation, changed
from vsync.types.settings import QuorumConfig

EXPIRES = 1000
HOST = {"number": b"1", "host": b"secret", "name": "new", "addresses": ["10.0.0.9:7410"], "was": 0, "cluster": b""}


class Cluster:
    """Has the invitation ``1``. ``row``: its other fields."""

    def __init__(self, *votes: int, absent: tuple[int, ...] = (), ties: bool = False, **row: Any) -> None:
        self.nodes = managed_list(*(votes or (1, 1, 1)), quorum=QuorumConfig(auto_tie_breaker=ties))
        self.store = replace(PLAIN, invitations=(Invited(b"0", EXPIRES), Invited(b"1", EXPIRES, **row)))
        self.absent = absent

    def join(self, now: float = 0, **host: Any) -> Change | None:
        """Admit the host, and put the draft in force by the real rules. Its node stays absent."""
        draft = admit(standing(self.nodes, *self.absent), self.store, "name", HOST | host, now)
        if draft is None:
            return None
        assert draft.beside is not None
        self.change(draft.beside)
        self.store, self.absent = draft.store, (*self.absent, draft.beside.node)
        assert still_due(self.nodes, self.store.due) == self.store.due
        return draft.beside

    def change(self, change: Change) -> None:
        assert self.nodes.settings is not None
        present = standing(self.nodes, *self.absent).present
        ties = self.nodes.settings.quorum.auto_tie_breaker
        self.nodes = changed(self.nodes, change, Situation(present, lone=ties))

    def refusal(self, now: float = 0, **host: Any) -> str:
        with pytest.raises(RequestFailed) as refused:
            admit(standing(self.nodes, *self.absent), self.store, "name", HOST | host, now)
        codes = {"is the address of": "address_taken", "of another cluster": "other_cluster", "": "refused"}
        assert refused.value.code == next(code for words, code in codes.items() if words in str(refused.value))
        return refused.value.message


def test_a_new_node_has_no_vote_and_one_is_due() -> None:
    cluster = Cluster()
    assert cluster.join(EXPIRES - 0.5) == Change("add", 4, "new", ("10.0.0.9:7410",), 0)
    other, used = cluster.store.invitations
    assert cluster.store.due == (Due(4, 6, 0, 1),)
    assert (other, used.node, used.added) == (Invited(b"0", EXPIRES), 4, cluster.nodes.added_in(4))
    assert b"secret" not in used.host


def test_an_invitation_without_a_vote() -> None:
    cluster = Cluster()
    cluster.store = replace(PLAIN, invitations=(Invited(b"1", EXPIRES, votes=0),))
    cluster.join()
    assert (cluster.nodes.votes[4], cluster.store.due) == (0, ())


def test_the_id_of_a_removed_node_is_not_used_again() -> None:
    cluster = Cluster()
    cluster.change(Change("remove", 3))
    cluster.join(was=3, cluster=PLAIN.cluster)  # not even for its former host
    assert cluster.nodes.nodes == (1, 2, 4)


@pytest.mark.parametrize(
    ("row", "host", "why"),
    [
        ({}, {"number": b"2"}, "is not valid"),
        ({"revoked": True}, {}, "has been revoked"),
        ({}, {"now": EXPIRES}, "expired at 1970-01-01 00:16:40 UTC"),
        ({"replaces": 7}, {}, "that this invitation replaces has been removed"),
        ({"replaces": 2}, {}, "node n2 is still a member, so it cannot be replaced"),
        ({}, {"cluster": b"another", "was": 7}, "a node of another cluster"),
        ({}, {"cluster": "another", "was": 1}, "a node of another cluster"),
        ({}, {"cluster": PLAIN.cluster, "was": 2}, "is already node n2"),
        ({"replaces": 3}, {"cluster": "name", "was": 2}, "is already node n2"),
        ({}, {"cluster": "name", "was": 7}, "as a node that is not in the cluster"),
        ({}, {"addresses": []}, "one --address for each network"),
        ({}, {"addresses": ["a:1", "b:1"]}, "one --address for each network"),
        ({}, {"name": "n3"}, "already has a node n3"),
        ({"replaces": 3}, {"name": "n2"}, "already has a node n2"),
        ({}, {"addresses": ["10.0.0.3:7410"]}, "10.0.0.3:7410 is the address of node n3"),
    ],
)
def test_refused(row: dict[str, Any], host: dict[str, Any], why: str) -> None:
    assert why in Cluster(absent=(3,), **row).refusal(**host)


@pytest.fixture
def joined() -> Cluster:
    cluster = Cluster()
    cluster.join()
    return cluster


def test_the_same_host_may_ask_again(joined: Cluster) -> None:
    assert joined.join() is None
    joined.absent = ()
    joined.change(Change("add_link", 0, addresses=("a:1", "b:1", "c:1", "d:1")))
    assert joined.join(was=4, cluster=PLAIN.cluster) is None


def test_the_same_host_with_another_address_stays_the_same_node(joined: Cluster) -> None:
    assert joined.join(addresses=["10.0.0.8:7410"]) == Change("replace", 4, "new", ("10.0.0.8:7410",), 0)
    assert joined.store.due == (Due(4, 7, 0, 1),)
    assert joined.join(addresses=["10.0.0.8:7410"]) is None
    joined.absent = ()
    assert "is still a member" in joined.refusal()


@pytest.mark.parametrize("now", [0, EXPIRES])
def test_another_host_is_refused(joined: Cluster, now: int) -> None:
    assert "already been used by another host" in joined.refusal(now, host=b"another")


def test_a_repeat_after_the_end_names_the_way_back(joined: Cluster) -> None:
    assert "with --replace and the name of this node" in joined.refusal(EXPIRES)


@pytest.mark.parametrize("kind", ["remove", "replace"])
def test_a_repeat_does_not_bring_a_node_back(joined: Cluster, kind: str) -> None:
    joined.change(Change(kind, 4))
    assert "has been removed or replaced" in joined.refusal()


@pytest.mark.parametrize(
    ("votes", "ties", "meanwhile", "due"),
    [
        ((1, 1, 1), False, 0, (Due(3, 6, 0, 1),)), ((1, 1, 0), False, 0, ()), ((2, 2, 2), False, 2, ()),
        ((1, 1, 1), True, 1, ()),
    ],
)  # fmt: skip
def test_a_host_takes_the_place_of_a_node(
    votes: tuple[int, ...], ties: bool, meanwhile: int, due: tuple[Due, ...]
) -> None:
    cluster = Cluster(*votes, absent=(3,), ties=ties, replaces=3)
    host = {"name": "n3", "addresses": ["10.0.0.3:7410"], "was": 3, "cluster": PLAIN.cluster}
    assert cluster.join(**host) == Change("replace", 3, "n3", ("10.0.0.3:7410",), meanwhile)
    assert cluster.store.due == due
    assert cluster.join(**host) is None


def test_the_vote_that_was_due_goes_to_the_host_that_takes_the_place(joined: Cluster) -> None:
    joined.store = replace(joined.store, invitations=(Invited(b"2", EXPIRES, replaces=4),))
    joined.join(number=b"2", host=b"another")
    assert joined.store.due == (Due(4, 7, 0, 1),)


@pytest.mark.parametrize("made_at", [5, 0], ids=["dated", "stored without a version"])
def test_an_invitation_does_not_replace_the_successor_of_its_machine(made_at: int) -> None:
    cluster = Cluster(absent=(3,))
    rows = tuple(Invited(number, EXPIRES, replaces=3, added=made_at) for number in (b"0", b"1"))
    cluster.store = replace(PLAIN, invitations=rows)
    cluster.join()
    assert "has already been replaced" in cluster.refusal(number=b"0", host=b"another")


def test_a_replaced_machine_is_not_taken_for_its_successor() -> None:
    cluster = Cluster(absent=(3,))
    added = cluster.nodes.added_in(3)
    assert "is already node n3" in cluster.refusal(was=3, added=added)
    cluster.change(Change("replace", 3))
    assert cluster.join(was=3, added=added) == Change("add", 4, "new", ("10.0.0.9:7410",), 0)


@pytest.mark.parametrize(
    ("votes", "replaces", "advice"),
    [
        ((1, 1, 1), 0, "first run vsync nodes remove n2 and vsync nodes remove n3,"),
        ((1, 1, 1), 2, "first run vsync nodes remove n2 and vsync nodes remove n3,"),
        ((0, 1, 0), 2, "first run vsync nodes set n1 --votes 1 and vsync nodes remove n2,"),
        ((1, 1, 0), 2, None),
    ],
)
def test_a_join_is_refused_if_it_would_end_an_override_that_the_quorum_needs(votes, replaces, advice) -> None:
    cluster = Cluster(*votes, replaces=replaces)
    overridden = standing(cluster.nodes, 2, 3)._replace(overridden=True)
    with pytest.raises(RequestFailed, match=advice) if advice else contextlib.nullcontext():
        assert admit(overridden, cluster.store, "name", HOST, 0)
