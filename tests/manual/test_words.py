"""Policy manual on simulated clusters: single sequences of events, and random ones under all checkers."""

from __future__ import annotations

from dataclasses import replace

import msgpack
import pytest

from dlm.protocol.modes import EX
from tests.effort import effort
from tests.lab.locks.workload import lock_plugins
from tests.lab.mutant import Mutant
from tests.lab.ring.faults.manual_membership import Words, by_hand
from tests.lab.ring.quorum_rules import QuorumRules
from tests.lab.ring.simulator.host import SESSION
from tests.lab.ring.simulator.options import draw
from tests.lab.ring.simulator.run import run
from tests.manual.desk import Desk
from vsync.quorum import manual
from vsync.types.manual_membership import PROPOSAL
from vsync.types.node_list import Peer
from vsync.types.views import QuorumConfig


def test_nothing_is_granted_until_the_dead_node_is_left_out():
    desk = Desk()
    fence = desk.lock(3)["fence"]
    waits = desk.post(1, "dlm", "lock", h=1, name=b"x", mode=EX)
    desk.crash(3)
    assert not desk.acting()
    assert waits not in desk.replies
    assert "absent: n3; run vsync view set n1 n2," in desk.sim[1].view.quorum.why
    assert desk.set(2, "n1", "2")["word"] == 2
    assert desk.replies[waits]["fence"] > fence


def test_a_node_that_returns_stores_the_word_and_stays_outside_until_it_is_named():
    desk = Desk()
    desk.crash(3)
    desk.set(1, 1, 2)
    desk.sim.restart(3)
    waits = desk.post(3, "dlm", "lock", h=1, name=b"x", mode=EX)
    desk.sim.advance(5)
    assert desk.sim[3].core.node_list.word == (2, (1, 2))
    view = desk.sim[1].view
    assert waits not in desk.replies
    desk.crash(3)
    desk.start(3)
    assert desk.sim[1].view is view
    assert desk.acting() == {(1, 2)}
    assert desk.set(3, 3)["code"] == "no_quorum"
    assert desk.set(1, 1, 2, 3)["word"] == 3
    assert "fence" in desk.lock(3)


def test_a_guest_is_not_fenced_but_a_member_that_is_left_out_is():
    desk = Desk(4)
    desk.crash(4)
    desk.set(1, 1, 2, 3)
    assert "code" not in desk.call(1, "dlm", "space_create", space="disk", fencing=True)
    desk.start(4)
    assert desk.sim[4].core.node_list.word.number == 2
    assert not desk.sim[1].core.status()["services"]["dlm"]["waiting"]
    desk.set(1, 1, 2)
    assert desk.sim[1].core.status()["services"]["dlm"]["waiting"]


def test_the_word_survives_a_restart_of_all():
    desk = Desk()
    assert desk.set(3, 1)["named"] == ["n1"]
    desk.crash(1, 2, 3)
    desk.start(2, 3)
    assert desk.set(2, 2, 3)["code"] == "no_quorum"
    desk.start(1)
    assert desk.acting() == {(1,)}


@pytest.mark.parametrize("nodes", [2, 3])
def test_without_a_majority_all_absent_nodes_must_be_off(nodes):
    """Locks stay only if the others cannot have gone on."""
    desk, others = Desk(nodes), list(range(2, nodes + 1))
    desk.lock(1)
    desk.crash(*others)
    assert desk.set(1, 1, off=others[1:])["code"] == "no_quorum"
    assert desk.call(1, "node", "bootstrap", override=True)["code"] == "invalid"
    assert desk.set(1, 1, off=others)["primary"]
    assert ("fence" in desk.lock(1, h=2)) == (nodes == 3)
    desk.start(*others)
    assert desk.set(2, *others, wait_ms=2000)["code"] in ("no_quorum", "timeout")
    assert desk.acting() == {(1,)}


def test_a_new_cluster_begins_without_a_node_that_is_off():
    desk = Desk(start=(1, 2))
    assert desk.set(1, 1, 2)["code"] == "no_quorum"
    assert desk.set(1, 1, 2, off=[3])["primary"]
    desk.start(3)
    assert desk.acting() == {(1, 2)}
    assert desk.set(1, 1, 2, 3)["primary"]


def test_refused_words_change_nothing():
    desk = Desk()
    assert "but are members: n3" in desk.set(1, 1, 2, off=[3], wait_ms=500)["message"]
    assert desk.set(1, 1, 2, after=1)["word"] == desk.set(1, 1, 2)["word"] == 2
    assert desk.set(1, 1, after=1)["code"] == "overtaken"
    assert "one of the nodes with the newest lock table" in desk.set(1, 3, wait_ms=2000)["message"]
    desk.crash(3)
    assert "have not joined: n3" in desk.set(1, 1, 2, 3, wait_ms=500)["message"]
    for wrong in ({"nodes": []}, {"nodes": "n1"}, {"nodes": [9]}, {"off": [1]}, {"after": "2"}, {"wait_ms": 0}):
        assert desk.call(1, "nodes", "set_view", **{"nodes": [1], **wrong})["code"] == "invalid"
    desk.post(1, "nodes", "set_view", nodes=[1, 2, 3])
    assert desk.set(1, 1)["code"] == "busy"
    desk.sim[1].close_session(SESSION)
    desk.start(3)
    assert desk.acting() == {(1, 2)}


def test_of_two_words_at_once_one_counts():
    desk = Desk()
    other = desk.post(3, "nodes", "set_view", nodes=[2, 3])
    assert desk.set(1, 1, 2)["word"] == 2
    assert desk.replies[other]["code"] == "overtaken"


def test_nodes_are_added_before_they_are_named_and_removed_after():
    desk = Desk()
    assert "view set" in desk.call(1, "nodes", "remove", node=3)["message"]
    desk.crash(3)
    desk.set(1, 1, 2)
    assert desk.call(1, "nodes", "remove", node=3)["version"] == 2
    assert desk.call(1, "nodes", "add", name="n4", addresses=["127.0.0.1:7004"])["manual"]["not_named"] == ["n4"]
    new = desk.sim.enlist(Peer(4, "n4", ("127.0.0.1:7004",)), desk.sim[1].core.node_list.peers)
    good, new.config = new.config, replace(new.config, quorum=QuorumConfig())
    desk.start(4)
    assert "in the configuration file of n4" in desk.set(1, 1, 2, 4, wait_ms=3000)["message"]
    desk.crash(4)
    new.config = good
    desk.start(4)
    assert desk.acting() == {(1, 2)}
    assert desk.set(1, 1, 2, 4)["primary"]


def test_a_running_cluster_takes_the_policy_from_all_files_and_leaves_it_when_all_are_named():
    desk = Desk(policy="majority")
    assert len(msgpack.unpackb(desk.sim[1].core.node_list.packed)) == 5  # as older releases read it
    assert desk.set(1, 1, 2)["code"] == "invalid"
    assert PROPOSAL not in desk.sim[1].view.entries[1].announcements
    assert (
        "in all configuration files"
        in desk.call(1, "nodes", "configure", settings={"quorum.policy": "manual"})["message"]
    )
    desk.edit_files("manual")
    assert desk.set(1, 1, 2)["word"] == 2
    assert desk.call(1, "nodes", "configure", settings={"timing.lease_ms": 3000})["agreed"]
    assert desk.call(1, "nodes", "configure", settings={"quorum.policy": "majority"})["code"] == "invalid"
    desk.edit_files("majority")
    assert desk.acting() == {(1, 2)}
    assert desk.set(1, 1, 2, 3)["word"] == 3
    desk.crash(1)
    assert desk.acting() == {(2, 3)}


def test_a_command_ends_the_policy_when_all_are_named():
    desk = Desk()
    assert desk.call(1, "nodes", "configure", settings={"quorum.policy": "majority"})["agreed"]
    desk.crash(1)
    assert desk.acting() == {(2, 3)}


def random_run(seed):
    operator = Words(seed)
    return run(by_hand(draw(seed, 3 + seed % 3)), (*lock_plugins(seed), operator)).violation, operator.replies


@pytest.mark.long
def test_random_words_cuts_and_restarts_break_no_rule():
    in_force = 0
    for seed in (*range(effort(2, 20)), 22, 28, 35, 48, 64):
        violation, replies = random_run(seed)
        assert violation is None, f"seed {seed}"
        in_force += replies["ok"]
    assert in_force > effort(11, 40)


@pytest.mark.long
def test_the_lock_checkers_alone_notice_words_without_a_majority(monkeypatch):
    monkeypatch.setattr(QuorumRules, "on_viewed", lambda self, event: None)
    with Mutant("any word counts", "manual", (manual.judge, "if margin > 0:", "if voters:")).alive():
        assert any(random_run(seed)[0].rule == "GRANT-Q2" for seed in (31, *range(3, 60)))
