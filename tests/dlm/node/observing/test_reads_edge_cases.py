"""Edge cases of labels, reads and watches."""

import pytest

from dlm.node.hold_limits import HoldLimits
from dlm.node.locks import handles
from dlm.node.observing import reads, watches
from dlm.protocol import labels
from dlm.protocol.modes import CR, EX, NL
from dlm.recipes.labelled import Labelled
from dlm.table import turn_budget
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.ring.frame_faults import MESSAGE_FRAMES, TYPE_AT
from tests.mutation import fails_with, reverted
from vsync.wire.frames import FrameType

MANY = 3 * turn_budget.TURN_BUDGET


class Raw:
    """A local client without the library."""

    def __init__(self, stage, node, session=900_000):
        self.stage, self.node, self.session = stage, stage.cluster[node], session + node
        self.replies, self.pushes, self.rid = {}, [], 0
        forward = self.node._to_session

        def receive(output):
            if output.session != self.session:
                forward(output)
            elif hasattr(output, "rid"):
                self.replies[output.rid] = output
            else:
                self.pushes.append(output.data)

        self.node._to_session = receive
        self.node.open_session(self.session, "raw")

    def ask(self, verb, **args):
        self.rid += 1
        super(type(self.node), self.node).request(self.session, self.rid, "dlm", verb, args)
        return self.rid

    def wait(self, *rids):
        self.stage.until(lambda: rids[-1] in self.replies and all(rid in self.replies for rid in rids))
        assert all(self.replies[rid].ok for rid in rids), [self.replies[rid].data for rid in rids][-3:]
        return self.replies[rids[-1]].data

    def call(self, verb, **args):
        return self.wait(self.ask(verb, **args))


def lag(stage, node):
    stage.cluster.network.drop = lambda source, target, frame: target == node and frame[TYPE_AT] in MESSAGE_FRAMES


def test_labels_that_came_with_a_resume_fit_into_a_handover():
    stage = KeepStage()
    client, count, label = Raw(stage, 1), 900, "x" * labels.MAX_LABEL
    numbers = range(1, count + 1)
    client.wait(*[client.ask("lock", h=h, name=b"r", mode=CR) for h in numbers])
    client.wait(*[client.ask("keep", h=h, secret=h.to_bytes(16)) for h in numbers])
    resumes = [
        client.ask("resume", h=count + h, name=b"r", secret=h.to_bytes(16), move=1, label=label) for h in numbers
    ]
    stage.until(lambda: all(rid in client.replies for rid in resumes))
    for h in numbers:
        client.ask("unkeep", h=count + h)
    stage.cluster.advance(LEASE_S / 2)
    Raw(stage, 2).call("lock", h=1, name=b"r", mode=NL)
    assert stage.cluster[1].up


def test_labelled_locks_that_became_orphans_fit_into_a_handover():
    stage, label, numbers = KeepStage(), "x" * labels.MAX_LABEL, range(1, 600)
    for session in (900_000, 910_000):
        client = Raw(stage, 1, session)
        client.wait(*[client.ask("lock", h=h, name=b"r", mode=CR, label=label) for h in numbers])
        for h in numbers:
            client.ask("convert", h=h, mode=CR, persistent=True)
        stage.cluster.advance(LEASE_S / 4)
        client.node.close_session(client.session)
        stage.cluster.advance(LEASE_S / 4)
    Raw(stage, 2).call("lock", h=1, name=b"r", mode=NL)
    assert stage.cluster[1].up


def test_orphans_count_towards_the_locks_on_their_name(monkeypatch):
    monkeypatch.setattr(handles, "LOCKS_PER_NAME", 3)
    stage = KeepStage()
    first, second = Raw(stage, 1), Raw(stage, 1, 910_000)
    first.wait(*[first.ask("lock", h=h, name=b"r", mode=CR, persistent=True) for h in (1, 2)])
    first.node.close_session(first.session)
    stage.cluster.advance(LEASE_S / 4)
    second.call("lock", h=1, name=b"r", mode=CR)
    assert not second.replies[second.ask("lock", h=2, name=b"r", mode=CR)].ok
    second.call("lock", h=3, name=b"r", mode=CR, orphan=True)


def test_a_parked_leader_is_shown_at_the_node_where_it_was_last():
    stage = KeepStage(stable=True)
    reader, leader = stage.program(3), stage.program(1, remote=True)
    term = stage.call(leader, leader.client.election("e", keep=True).campaign)
    leader.reset(goes_to=2)
    stage.until(lambda: term.held._session.channel.welcome["node"]["id"] == 2)
    assert stage.call(reader, reader.client.election("e").leader).node == 2
    leader.reset(goes_to=None)
    stage.until(stage.parked)
    assert stage.call(reader, reader.client.election("e").leader).node == 2


def test_a_counter_is_read_in_a_grace_period_in_which_it_can_be_added_to():
    stage = KeepStage(stable=False)
    client = Raw(stage, 1)
    client.call("count", name=b"n/counter", amount=1, start=0)
    stage.crash(3)
    stage.until(lambda: len(stage.cluster[1].view.nodes) == 2 and stage.locks.lockers[1].replica.may_reply)
    read = client.ask("read", name=b"n/counter", fact=True)
    assert client.call("count", name=b"n/counter", amount=1, start=0) == {"value": b"2"}
    stage.cluster.advance(LEASE_S / 10)
    assert not stage.grants()
    assert read in client.replies


def test_a_read_fails_if_its_lockspace_is_released_before_its_reply():
    stage = KeepStage(stable=True)
    owner, reader = Raw(stage, 1), Raw(stage, 2)
    owner.call("space_create", space="s")
    reader.call("space_open", space="s")
    owner.call("count", space="s", name=b"n/counter", amount=5, start=0)
    stage.cluster.network.drop = lambda source, target, frame: target == 2 and frame[TYPE_AT] == FrameType.STATE
    read = reader.ask("read", space="s", name=b"n/counter", fact=True)
    owner.call("space_release", space="s", force=2)
    owner.call("space_create", space="s", permissions=0o600)
    owner.call("count", space="s", name=b"n/counter", amount=77, start=0)
    assert "s" not in stage.locks.lockers[2].sessions[reader.session].spaces
    stage.cluster.network.drop = None
    stage.until(lambda: read in reader.replies)
    assert not reader.replies[read].ok, reader.replies[read].data


def test_a_leader_that_has_announced_itself_with_a_conversion_is_shown():
    """So does the library of 0.7.0. Its name is private, and a member that lags does not know the name."""
    stage = KeepStage(stable=False)
    leader, reader = Raw(stage, 1), Raw(stage, 3)
    lag(stage, 3)
    fence = leader.call("lock", h=1, name=b"e/leader", mode=EX, valblk=True)["fence"]
    said = labels.LEADER_HEAD.pack(fence, 1, leader.session) + b"old"
    convert = leader.ask("convert", h=1, mode=EX, valblk=True, value=said)
    stage.cluster.advance(LEASE_S / 20)
    is_confirmed, read = convert in leader.replies, reader.ask("read", name=b"e/leader")
    stage.cluster.advance(LEASE_S / 20)
    stage.cluster.network.drop = None
    assert reader.wait(read)["leader"] is not None or not is_confirmed


def test_overdue_registrations_do_not_fill_a_registry(monkeypatch):
    monkeypatch.setattr(labels, "MAX_REGISTRATIONS", 1)
    stage = KeepStage(stable=True)
    first, second = Raw(stage, 1), Raw(stage, 2)
    first.call("lock", h=1, name=b"w/registry", mode=CR, label="first")
    first.call("keep", h=1, secret=bytes(16))
    stage.crash(1)
    stage.until(lambda: stage.locks.lockers[2].table.waits.overdue.locks, 4 * KEEP_S)
    rid = second.ask("lock", h=1, name=b"w/registry", mode=CR, label="second")
    stage.cluster.advance(LEASE_S / 2)
    assert second.replies[rid].ok or second.call("lock", h=2, name=b"w/registry", mode=CR, label="second")


def test_watches_that_have_ended_without_a_quorum_leave_nothing_behind():
    stage = KeepStage()
    client, locker = Raw(stage, 1), stage.locks.lockers[1]
    stage.crash(2, 3)
    stage.until(lambda: locker.replica.frozen)
    for _ in range(1000):
        client.ask("watch", w=1, name=b"w/registry")
        client.ask("unwatch", w=1)
    client.node.close_session(client.session)
    stage.cluster.advance(LEASE_S)
    assert not any(locker.reads._queues())


def calls_per_input(stage, node, patch, owner, method):
    """Return a list that gets the number of calls of a method in each input of a node."""
    counts, host, original = [0], stage.cluster[node], getattr(owner, method)
    compute = host._compute
    patch.setattr(host, "_compute", lambda *args: counts.append(0) or compute(*args))

    def counted(*args):
        counts[-1] += 1
        return original(*args)

    patch.setattr(owner, method, counted)
    return counts


def test_the_watches_begin_again_in_short_steps_when_the_quorum_is_lost(monkeypatch):
    stage = KeepStage()
    client = Raw(stage, 1)
    client.wait(*[client.ask("watch", w=w, name=b"%d/registry" % w) for w in range(1, MANY)])
    counts = calls_per_input(stage, 1, monkeypatch, watches.Watches, "_begin")
    stage.crash(2, 3)
    stage.until(lambda: sum(counts) >= MANY - 1)
    assert max(counts) <= turn_budget.TURN_BUDGET


def test_the_reads_of_one_round_trip_continue_in_short_steps(monkeypatch):
    stage = KeepStage()
    client = Raw(stage, 1)
    stage.cluster.network.drop = lambda source, target, frame: frame[TYPE_AT] == FrameType.STATE
    rids = [client.ask("read", name=b"e/leader") for _ in range(MANY)]
    counts = calls_per_input(stage, 1, monkeypatch, reads.Reads, "_advance")
    stage.cluster.network.drop = None
    client.wait(*rids)
    assert max(counts) <= turn_budget.TURN_BUDGET


def test_a_change_of_many_watched_names_is_pushed_in_short_steps(monkeypatch):
    stage = KeepStage(stable=True)
    client, worker, names = Raw(stage, 1), Raw(stage, 2), [b"%d/registry" % n for n in range(50)]
    worker.wait(*[worker.ask("lock", h=h, name=name, mode=CR, label="x") for h, name in enumerate(names, 1)])
    client.wait(*[client.ask("watch", w=w, name=names[w % len(names)]) for w in range(1, MANY)])
    counts = calls_per_input(stage, 1, monkeypatch, watches.Watch, "tell")
    worker.node.close_session(worker.session)
    stage.until(lambda: sum(counts) >= MANY - 1)
    assert max(counts) <= turn_budget.TURN_BUDGET


def test_a_registration_does_not_go_on_unseen_at_a_daemon_of_0_7_0(monkeypatch):
    """The lock is resumed there without its label."""
    stage = KeepStage(stable=True)
    reader, worker = stage.program(3), stage.program(1, remote=True)
    me = stage.call(worker, worker.client.registry("w", max_pause=100, keep=True).register("data").__aenter__)
    assert stage.call(reader, reader.client.registry("w").members) == {me.id: "data"}
    monkeypatch.setattr("dlm.client.session.core.base_session.FORMER_DAEMON", "")
    worker.reset(goes_to=2)
    stage.cluster.advance(KEEP_S / 2)
    is_held = [lock.key[0] for lock in stage.kept()] == [2]
    assert stage.call(reader, reader.client.registry("w").members) == {me.id: "data"} or not is_held


@fails_with(reverted(HoldLimits.run, "now < due + WITHDRAWAL_US", "True"))
def test_repeated_requests_for_a_shard_do_not_prolong_a_hold_limit():
    stage = KeepStage(stable=True)
    owner, client = Raw(stage, 2), Raw(stage, 1)
    shard = {"name": b"s/shards/permits", "mode": EX, "permits": 1, "label": "x"}
    owner.call("lock", h=1, **shard)
    client.call("lock", h=1, name=b"s/shards", mode=CR, label="x", max_hold_us=50_000)
    for h in range(2, 300):
        client.ask("lock", h=h, **shard)
        stage.cluster.advance(0.002)
    assert {"h": 1, "reason": "max_hold"} in client.pushes


@fails_with(reverted(Labelled.take, "limit == _pause_in(session)", "True"))
def test_a_registration_that_begins_before_the_quorum_has_the_pause_of_the_cluster():
    stage = KeepStage(keep_s=3 * LEASE_S, stable=True)
    stage.crash(1, 2, 3)
    stage.cluster.restart(1)
    worker = stage.program(1)
    call = stage.begin(worker, worker.client.registry("w").register().__aenter__)
    stage.cluster.advance(LEASE_S)
    stage.start(2, 3)
    (record,) = stage.result(call)._registered.renewer._records
    assert record.limit.us == pytest.approx(6e6 * LEASE_S)
