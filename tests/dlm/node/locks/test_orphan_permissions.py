"""Whose persistent locks a user may drop or adopt when their processes have gone (P1, P3, P4)."""

from __future__ import annotations

from typing import Any

import pytest

from dlm.protocol.modes import EX, PR
from dlm.table.messages import Kind, decode
from tests.dlm.bus import Bus
from tests.dlm.orphaned import ROOT, left, names, orphans_in_table
from tests.dlm.space_requests import as_user, done, refusals

ANN, BOB, DAEMON = 1000, 2000, 77


@pytest.mark.parametrize("shared", [False, True])
def test_a_user_purges_his_own_and_nobody_elses(shared: bool) -> None:
    bus = Bus()
    left(bus, ANN, b"a", shared=shared)
    left(bus, BOB, b"b", shared=shared)
    assert done(bus, 1, "purge", session=as_user(bus, 1, ANN)) == {"purged": 1}
    assert names(bus) == [b"\0b"]
    assert [orphans_in_table(bus, name) for name in (b"a", b"b")] == [0, 1]
    bus.check_at_rest()


@pytest.mark.parametrize("uid", [ROOT, DAEMON])
def test_root_and_the_daemons_user_purge_all(uid: int) -> None:
    bus = Bus()
    run_as(bus, DAEMON)
    left(bus, ANN, b"a")
    left(bus, BOB, b"b")
    assert done(bus, 1, "purge", session=as_user(bus, 1, uid)) == {"purged": 2}
    assert names(bus) == []


def run_as(bus: Bus, uid: int) -> None:
    """The daemons run as this user."""
    for node in bus.alive():
        node.host.config = node.host.config.__class__("test", node.id, node.host.config.peers, uid=uid)


def test_the_owner_of_a_lockspace_purges_what_others_have_left_in_it() -> None:
    bus = Bus()
    ann = as_user(bus, 1, ANN)
    assert done(bus, 1, "space_create", session=ann, space="web", permissions=0o666)["uid"] == ANN
    left(bus, BOB, b"a", space="web")
    left(bus, BOB, b"b")
    assert done(bus, 1, "purge", session=ann, pid=50) == {"purged": 1}
    assert names(bus) == [b"\0b"]


def test_another_users_process_is_refused_with_cause_and_remedy() -> None:
    bus = Bus()
    left(bus, BOB, b"b")
    said = refusals(bus, 1)
    assert done(bus, 1, "purge", session=as_user(bus, 1, ANN), pid=50) == "permission"
    assert said[0][1] == "P4"
    assert "process 50 belong to another user" in said[0][2]
    assert "may purge them" in said[0][2]
    assert names(bus) == [b"\0b"]


def test_the_own_process_number_does_not_reach_locks_of_a_former_process_of_another_user() -> None:
    bus = Bus()
    left(bus, BOB, b"b", pid=7)
    assert done(bus, 1, "purge", session=as_user(bus, 1, ANN), pid=7) == {"purged": 0}
    assert names(bus) == [b"\0b"]


def test_the_locks_of_another_node_are_for_administrators() -> None:
    """No other node knows whose they are. The refusal names the node to connect to."""
    bus = Bus()
    left(bus, ANN, b"a")
    said, before = refusals(bus, 2), bus.submitted
    assert done(bus, 2, "purge", session=as_user(bus, 2, ANN), node=1) == "permission"
    assert "connect to it and purge there" in said[0][2]
    assert "node n1" in said[0][2]
    assert bus.submitted == before
    assert names(bus) == [b"\0a"]
    assert done(bus, 2, "purge", session=as_user(bus, 2, ROOT), node=1) == {"purged": None}
    assert names(bus) == []


def test_what_a_user_purges_goes_by_releases_that_every_node_has_known_before() -> None:
    """Nodes are upgraded one by one: the messages on the wire are those of single locks."""
    bus = Bus()
    left(bus, ANN, b"a", shared=True)
    left(bus, BOB, b"b", shared=True)
    sent: list[Any] = []
    submit = bus[1].host.submit

    def listen(payload: bytes) -> None:
        sent.append(decode(payload))
        submit(payload)

    bus[1].host.submit = listen  # type: ignore[method-assign]
    assert done(bus, 1, "purge", session=as_user(bus, 1, ANN)) == {"purged": 1}
    assert [(message.kind, message.body[0]) for message in sent] == [(Kind.UNLOCK, b"\0a")]
    assert len({node.table.digest() for node in bus.alive()}) == 1


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize(("uid", "answer"), [(BOB, "permission"), (ANN, None), (ROOT, None)])
def test_an_orphan_is_adopted_by_those_who_may_purge_it(shared: bool, uid: int, answer: str | None) -> None:
    """Else whoever may not purge it could adopt it and give it back."""
    bus = Bus()
    left(bus, ANN, b"a", shared=shared)
    said = refusals(bus, 1)
    adopted = done(bus, 1, "lock", session=as_user(bus, 1, uid), h=1, name=b"a", mode=EX, orphan=True)
    if answer is None:
        assert adopted["mode"] == EX
        assert names(bus) == []
    else:
        assert adopted == answer
        assert said[0][1] == "P3"
        assert "'a' has a persistent lock left by another user's process" in said[0][2]
        assert names(bus) == [b"\0a"]


def test_names_without_orphans_are_refused_as_such() -> None:
    bus = Bus()
    left(bus, ANN, b"a")
    bob = as_user(bus, 1, BOB)
    assert done(bus, 1, "lock", session=bob, h=1, name=b"b", mode=PR, orphan=True) == "unknown"
