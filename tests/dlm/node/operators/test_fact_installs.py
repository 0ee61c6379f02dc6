"""``install_facts``: what it stores, when it replies, and which rows it refuses."""

from __future__ import annotations

import pytest

from dlm.monitoring.stored_facts import counter_row
from dlm.node.lockspaces.access import Revocation
from dlm.protocol.fact_rows import PinRow, SpaceRow, packed
from dlm.protocol.modes import EX, NL
from dlm.table import constants
from dlm.table.facts import DOUBT, installation
from dlm.table.lockspace_options import Options, Ownership
from tests.dlm.disks import COUNTER
from tests.dlm.keeping import KEEP_S, LEASE_S
from tests.dlm.raw_sessions import Raw, secret
from tests.dlm.recipes.facts import ANN, BOB, FactStage
from tests.lab.locks.facts.mutants import MUTANTS
from tests.lab.locks.rules import TableRules
from tests.lab.ring.frame_faults import TYPE_AT
from tests.mutation import fails_with, named, reverted
from vsync.wire.frames import FrameType

KEY = b"\0" + COUNTER
DONE = {"refused": []}


def counter(value, owner=0, key=KEY):
    return [key, counter_row(key, value, None, owner)]


def space(owner=ANN, permissions=0o600, limit=1024, **options):
    return [b"s", packed(SpaceRow(owner, owner, permissions, limit, Options(**options)))]


def install(stage, *rows, node=1, **args):
    """Return the codes of the refused rows, or that of the request. All tables must be sound and equal then."""
    reply = Raw(stage, node).call("install_facts", rows=list(rows), **args)
    stage.cluster.advance(LEASE_S / 8)
    rules = TableRules()
    for each in stage.cluster:
        if each.up:
            rules.check(each.id, stage.locks.lockers[each.id])
            rules.invariants(each.id, stage.locks.lockers[each.id])
    return reply if type(reply) is str else [code for _, code in reply["refused"]]


@pytest.mark.long
def test_rows_are_installed_in_doubt_and_survive_a_power_cut():
    stage = FactStage()
    stage.lose_most_copies()
    assert install(stage, space(lock_delay_ms=5), counter(41, ANN, b"s" + KEY), counter(7, BOB)) == []
    assert stage.add(2) == "outdated"
    assert install(stage, counter(8, BOB), repeat=True) == []
    assert Raw(stage, 2).call("accept_loss") == {"accepted": True}
    stage.power_cut(2, 3)
    assert stage.once(lambda locks: locks.counter("n").add(), 2, BOB) == 9
    assert stage.add(2) == Raw(stage, 3, BOB).call("space_open", space="s") == "permission"
    assert Raw(stage, 3, ANN).call("space_open", space="s")["lock_delay_ms"] == 5
    assert stage.add(3, space="s") == 42


@fails_with(named(MUTANTS, "an installation is confirmed before it is stored"))
def test_the_reply_waits_for_a_quorum_of_disks_also_if_the_table_has_the_row():
    stage = FactStage()
    stage.hang(2, 3)
    client = Raw(stage, 1)
    first, second = (client.send("install_facts", rows=[counter(5)]) for _ in range(2))
    assert stage.is_unanswered(client, first)
    assert second not in client.results
    stage.until(lambda: stage.locks.lockers[1].store.is_stalled)
    assert client.call("install_facts", rows=[counter(6)]) == {"retry": "disks"}
    stage.repair()
    assert client.result(first) == client.result(second) == DONE
    assert stage.add(2) == 6


@fails_with(named(MUTANTS, "a locked value is replaced"))
def test_a_locked_name_is_refused_unless_its_row_is_the_same():
    stage = FactStage()
    stage.add(1)
    holder = Raw(stage, 2)
    for mode in EX, NL:
        assert holder.lock(1, COUNTER, mode, valblk=True)["value"] == b"1"
        assert [install(stage, row) for row in (counter(5), [KEY, None], counter(1))] == [["busy"], ["busy"], []]
        holder.call("unlock", h=1)
    assert (install(stage, counter(5)), stage.add(3)) == ([], 6)
    assert (install(stage, [KEY, None]), stage.add(3)) == ([], 1)


def test_a_private_name_is_handed_over_and_its_holder_keeps_the_lock():
    stage = FactStage()
    holder = Raw(stage, 2)
    holder.lock(1, COUNTER)
    assert [install(stage, counter(5)) for _ in range(2)] == [["busy"]] * 2
    assert holder.call("unlock", h=1) == {}
    assert (install(stage, counter(5)), stage.add(3)) == ([], 6)


@pytest.mark.long
def test_an_overdue_lock_makes_way():
    stage = FactStage()
    holder = Raw(stage, 2)
    holder.lock(1, COUNTER)
    holder.call("keep", h=1, secret=secret())
    stage.crash(2)
    stage.until(lambda: stage.locks.lockers[1].table.waits.parked)
    assert install(stage, counter(5)) == ["busy"]
    stage.until(lambda: stage.locks.lockers[1].table.waits.overdue.locks, 4 * KEEP_S)
    assert install(stage, counter(5)) == []


@fails_with(named(MUTANTS, "a repeated installation undoes later changes"))
def test_a_repetition_does_not_undo_an_addition():
    stage = FactStage()
    assert install(stage, counter(100)) == install(stage, counter(100), repeat=True) == []
    assert stage.add(2) == 101
    assert install(stage, counter(100), repeat=True) == ["uncertain"]
    assert stage.add(2) == 102


@fails_with(named(MUTANTS, "an installation counts in a later view"))
def test_a_message_that_a_view_has_dropped_is_void():
    stage = FactStage()
    client = Raw(stage, 1)
    stage.crash(3)
    stage.cluster[1].core.reform("a test")
    asked = client.send("install_facts", rows=[counter(5)])
    assert stage.locks.lockers[1].installs._asked
    assert client.result(asked) == {"retry": "view"}
    assert stage.add(2) == 1


def applied_only_by_a_node_that_leaves(stage):
    """The others lack an earlier packet of node 3, so only that applies the message. Their disks hang."""
    stage.hang(1, 2)
    stage.cluster.network.drop = lambda src, dst, frame: src == 3 and frame[TYPE_AT] != FrameType.TOKEN
    Raw(stage, 3).send("space_create", space="gap")
    stage.until(lambda: b"gap" in stage.cluster[3].copies["facts"].rows)
    client = Raw(stage, 1)
    rid = client.send("install_facts", rows=[counter(5)])
    stage.until(lambda: KEY in stage.cluster[3].copies["facts"].rows)
    stage.cluster.partition({3}, {1, 2})
    stage.cluster.network.drop = None
    stage.until(lambda: stage.cluster[1].core.view.nodes == (1, 2))
    stage.cluster.advance(LEASE_S / 2)
    return client, rid


@fails_with(named(MUTANTS, "an installation is called void before its new view is stored"))
def test_a_message_that_was_called_void_does_not_return_with_the_copy_of_a_departed_node():
    stage = FactStage()
    client, rid = applied_only_by_a_node_that_leaves(stage)
    assert rid not in client.results
    stage.repair()
    assert client.result(rid) == {"retry": "view"}
    stage.cluster.heal()
    stage.power_cut(1, 2, 3)
    assert stage.add(1, None) == 0


def test_a_node_that_drops_out_says_that_the_result_is_unknown():
    stage = FactStage()
    client = Raw(stage, 1)
    stage.cluster.partition({1}, {2, 3})
    asked = client.send("install_facts", rows=[counter(5)])
    assert stage.add(2) == 1
    stage.until(lambda: stage.locks.lockers[1].replica.frozen)
    assert client.call("install_facts", rows=[counter(5)]) == {"retry": "view"}
    stage.cluster.heal()
    assert client.result(asked) == "lost"


@fails_with(named(MUTANTS, "an installation is sent to a member of the last release"))
def test_a_member_of_the_last_release_prevents_it_but_receives_the_result_later():
    stage = FactStage()
    stage.crash(3)
    stage.until(lambda: stage.cluster[1].core.view.nodes == (1, 2) and stage.locks.lockers[1].replica.may_reply)
    assert install(stage, counter(5)) == []
    stage.cluster[3].former = True
    stage.start(3)
    assert stage.add(3) == 6
    assert install(stage, counter(9)) == "older_node"


@fails_with(reverted(Revocation.review_access, "if not space.permits(who.uid, who.gid)", "if False"))
def test_a_lockspace_gets_another_owner_and_only_strangers_lose_their_locks():
    stage = FactStage()
    stranger, waiter, owner = Raw(stage, 2, BOB), Raw(stage, 3, BOB), Raw(stage, 3, ANN)
    for client in stranger, waiter, owner:
        client.call("space_create", space="s", permissions=0o666)
    stranger.lock(space="s")
    owner.lock(1, b"own", space="s")
    waiting = waiter.send("lock", h=1, space="s", name=b"r", mode=EX)
    assert install(stage, space()) == []
    assert (stranger.pushes("lost"), owner.pushes("lost")) == ([{"h": 1, "reason": "broken"}], [])
    assert waiter.result(waiting) == "canceled"
    assert stranger.call("count", space="s", name=COUNTER) == "no_space"
    assert stranger.call("space_open", space="s") == "permission"
    assert owner.lock(2, space="s")["fence"]
    stage.power_cut(1, 2)
    assert Raw(stage, 1).call("space_open", space="s")["uid"] == ANN


def test_the_limits_of_lockspaces_hold(monkeypatch):
    stage = FactStage()
    inside = counter(12345, key=b"s" + KEY)
    assert install(stage, inside) == ["no_space"]
    assert install(stage, space(limit=4), inside) == ["too_long"]
    holder = Raw(stage, 2)
    holder.call("space_open", space="s")
    holder.lock(space="s")
    holder.call("keep", h=1, secret=secret())
    assert install(stage, space(BOB, recovery=True)) == ["kept"]
    assert holder.call("space_open", space="s")["uid"] == ANN
    monkeypatch.setattr(constants, "MAX_SPACES", 2)
    assert install(stage, [b"t", space()[1]]) == ["too_many"]


def test_what_the_configuration_says_about_a_lockspace_wins():
    stage = FactStage()
    stage.locks.lockers[1].configured.owners["s"] = Ownership(BOB, BOB, 0o600, 64)
    assert install(stage, space(lock_delay_ms=5)) == []
    found = Raw(stage, 2, BOB).call("space_open", space="s")
    assert (found["uid"], found["value_limit"], found["lock_delay_ms"]) == (BOB, 64, 5)


@fails_with(reverted(installation._put_pin, "table.vacant.pop(key, None)", "pass"))
def test_an_unpinned_name_does_not_displace_one_that_the_same_message_pins(monkeypatch):
    monkeypatch.setattr(constants, "VACANT_KEPT", 1)
    stage, other = FactStage(), b"\0other/counter"
    assert install(stage, counter(1), counter(1, key=other)) == install(stage, [KEY, None]) == []
    assert install(stage, [other, None], counter(5)) == []
    assert stage.add(2) == 6


@pytest.mark.parametrize("uid", [0, ANN])
def test_only_an_operator_installs_and_only_valid_rows(uid):
    client = Raw(FactStage(), 1, uid)
    for rows in None, [KEY], [[DOUBT, packed(PinRow(0, b"why"))]], [counter(1), [KEY, b"\xc1"]]:
        assert client.call("install_facts", rows=rows) == ("permission" if uid else "invalid")
