"""``count`` adds in one message, and leaves all that is not plain to a lock."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

import pytest

from dlm.node import facts
from dlm.protocol.modes import EX, NL
from dlm.table.table import Table
from tests.dlm.disks import COUNTER, DiskStage
from tests.dlm.keeping import LEASE_S, TIMING
from tests.dlm.raw_sessions import Raw
from tests.lab.locks.facts.mutants import MUTANTS
from tests.lab.ring.frame_faults import TYPE_AT
from tests.mutation import fails_with, named
from vsync.wire.frames import FrameType


def test_additions_of_all_nodes_share_their_writes():
    stage = DiskStage()
    stage.hang(1, 2, 3)
    sent = [
        (client, client.send("count", name=COUNTER, amount=2, start=10))
        for client in map(Raw, [stage] * 9, (1, 2, 3) * 3)
    ]
    stage.cluster.advance(LEASE_S / 4)
    stage.repair()
    assert sorted(int(client.result(rid)["value"]) for client, rid in sent) == list(range(12, 30, 2))
    assert len({locker.table.digest() for locker in stage.locks.lockers.values()}) == 1


def resting_token(stage):
    """Wait until the token begins a rest. Return its holder, and a list that gets the frames from then on."""
    frames = []
    stage.cluster.network.drop = lambda src, dst, frame: frames.append((FrameType(frame[TYPE_AT]).name, dst))
    stage.cluster.advance(TIMING.hold / 1e6)
    frames.clear()
    stage.until(lambda: [kind for kind, _ in frames].count("TOKEN") == 3)
    holder = [dst for kind, dst in frames if kind == "TOKEN"][-1]
    stage.cluster.advance(TIMING.hold / 1e7)
    frames.clear()
    return holder, frames


@pytest.mark.parametrize(
    ("distance", "expected"),
    [(0, {"DATA": 2, "RECEIPT": 2, "REPORT": 2}), (1, {"FORWARD": 1, "DATA": 2, "RECEIPT": 1, "REPORT": 2})],
)
def test_an_addition_leaves_the_token_at_rest(distance, expected):
    stage = DiskStage()
    network = stage.cluster.network
    network.options = replace(network.options, delay_high=network.options.delay_low)  # a late frame looks lost
    holder, _ = resting_token(stage)
    client = Raw(stage, (holder + distance - 1) % 3 + 1)
    client.call("count", name=COUNTER, amount=1)
    still, frames = resting_token(stage)
    assert client.call("count", name=COUNTER, amount=1) == {"value": b"2"}
    stage.cluster.advance(TIMING.hold / 4e6)
    assert (still, Counter(kind for kind, _ in frames)) == (holder, expected)


def test_an_addition_that_is_delivered_twice_counts_once():
    stage = DiskStage()
    host, client = stage.locks.lockers[1].host, Raw(stage, 1)
    host.forward = lambda payload, _, forward=host.forward: (forward(payload), host.submit(payload))
    assert client.call("count", name=COUNTER, amount=1) == {"value": b"1"}
    stage.until(lambda: all(locker.table.ignored == 1 for locker in stage.locks.lockers.values()))
    del host.forward
    assert [stage.add(node, None) for node in (1, 2, 3)] == [1, 1, 1]


def applied_only_by_a_node_that_leaves(stage):
    """The holder of the token numbers an addition and stores it. The other two continue with hanging disks."""
    stage.add(1, 10)
    holder, _ = resting_token(stage)
    author, third = {1, 2, 3} - {holder}
    stage.hang(author, third)
    stage.cluster.network.drop = lambda src, dst, frame: src == holder
    client = Raw(stage, author)
    rid = client.send("count", name=COUNTER, amount=1)
    stage.until(lambda: stage.cluster[holder].copies["facts"].rows[b"\0" + COUNTER].endswith(b"11"))
    stage.cluster.partition({holder}, {author, third})
    stage.cluster.network.drop = None
    stage.until(lambda: len(stage.cluster[author].core.view.members) == 2)
    stage.cluster.advance(LEASE_S / 2)
    return client, rid


def test_an_addition_that_only_a_departed_node_has_applied_is_repeated_and_counts_once():
    stage = DiskStage()
    client, rid = applied_only_by_a_node_that_leaves(stage)
    stage.repair()
    assert client.result(rid) == {"retry": "busy"}
    stage.cluster.heal()
    stage.power_cut(1, 2, 3)
    assert stage.add(1) == 11


@fails_with(named(MUTANTS, "an addition is called void before its new view is stored"))
def test_an_addition_is_not_called_void_while_the_copy_of_a_departed_node_can_bring_it_back():
    stage = DiskStage()
    client, rid = applied_only_by_a_node_that_leaves(stage)
    told = client.results.get(rid)
    stage.cluster.heal()
    stage.power_cut(1, 2, 3)
    assert (stage.add(1, None), told) == (11, None)


def test_a_read_creates_nothing():
    stage = DiskStage()
    assert Raw(stage, 1).call("count", name=COUNTER) == {"value": b""}
    assert stage.locks.lockers[1].table.find(b"\0" + COUNTER) is None


def test_a_holder_is_not_overtaken_and_its_write_counts():
    stage = DiskStage()
    stage.add(1, 5)
    holder, other = Raw(stage, 2), Raw(stage, 3)
    assert holder.lock(1, COUNTER, EX, valblk=True)["value"] == b"5"
    assert other.call("count", name=COUNTER, amount=1) == {"retry": "busy"}
    assert other.call("count", name=COUNTER) == {"value": b"5"}
    holder.call("unlock", h=1, valblk=True, value=b"7")
    assert stage.add(3) == 8


@pytest.mark.parametrize(("value", "limit"), [(b"text", 64), (b"99", 2), (b"9" * 40, 64)])
def test_a_value_that_is_not_plain_is_left_to_a_lock(value, limit):
    stage = DiskStage()
    client = Raw(stage, 1)
    client.call("space_create", space="s", value_limit=limit)
    stage.add(1, space="s")
    client.lock(1, COUNTER, space="s")
    client.call("unlock", h=1, valblk=True, value=value)
    assert client.call("count", space="s", name=COUNTER, amount=1) == {"retry": "lock"}


def test_the_private_name_of_an_open_counter_of_the_last_release_is_not_begun_again():
    stage = DiskStage()
    Raw(stage, 1).lock(1, COUNTER, NL)
    replies = [Raw(stage, 2).call("count", name=COUNTER, amount=amount) for amount in (1, None)]
    assert replies == [{"retry": "lock"}] * 2


def test_all_members_agree_on_the_quota_while_they_remove_a_released_lockspace(monkeypatch):
    monkeypatch.setattr(facts, "QUOTA", facts.LEAST_BYTES)
    stage = DiskStage()
    operator, client = Raw(stage, 1), Raw(stage, 1, uid=1000)
    operator.call("space_create", space="s", permissions=0o666)
    client.call("space_open", space="s")
    assert client.call("count", space="s", name=COUNTER, amount=1) == {"value": b"1"}
    client.call("space_close", space="s")
    assert client.call("count", name=COUNTER, amount=1) == {"retry": "lock"}
    real = Table.pending_up_to.fget  # node 3 has no spare time
    monkeypatch.setattr(Table, "pending_up_to", property(lambda table: 0 if table.me == 3 else real(table)))
    assert operator.call("space_release", space="s", force=2) == {}
    assert client.call("count", name=COUNTER, amount=1) == {"value": b"1"}
    assert stage.locks.lockers[3].table.facts.rows == stage.locks.lockers[1].table.facts.rows


def test_a_count_from_an_earlier_view_is_void():
    stage = DiskStage()
    client, let_go = Raw(stage, 1), stage.delay_messages(1)
    rid = client.send("count", name=COUNTER, amount=1)
    stage.stop(3)
    stage.until(lambda: len(stage.cluster[1].core.view.members) == 2)
    let_go()
    assert client.result(rid) == {"retry": "busy"}
    assert stage.add(2) == 1


def test_a_read_from_an_earlier_view_does_not_wait_for_the_disks():
    stage = DiskStage()
    stage.add(1, 7)
    stage.hang(1, 2)
    client, let_go = Raw(stage, 1), stage.delay_messages(1)
    rid = client.send("count", name=COUNTER)
    stage.stop(3)
    stage.until(lambda: len(stage.cluster[1].core.view.members) == 2)
    let_go()
    assert stage.add(1, None) == 7
    assert not stage.is_unanswered(client, rid)


def test_a_node_that_stops_answers_what_it_has_added_and_then_says_so():
    stage = DiskStage()
    stage.hang(2, 3)
    client = Raw(stage, 1)
    rid = client.send("count", name=COUNTER, amount=1)
    stage.cluster[1].leave()
    stage.cluster.advance(LEASE_S / 4)
    assert client.call("count", name=COUNTER, amount=1) == {"retry": "lock"}
    assert not client.pushes("counts_ended")
    stage.repair()
    stage.until(lambda: not stage.cluster[1].up)
    assert (client.results[rid], client.pushes("counts_ended")) == ({"value": b"1"}, [{}])


@pytest.mark.parametrize("args", [{"amount": 1 << 63}, {"amount": 1.0}, {"start": None}, {"name": b"n"}])
def test_wrong_arguments_are_refused(args):
    assert Raw(DiskStage(), 1).call("count", **{"name": COUNTER, **args}) == "invalid"
