"""A parked lock whose time is over expires only for a reason (M24)."""

from __future__ import annotations

from cProfile import Profile

import pytest

from dlm.node.jobs import WINDOW
from dlm.node.locks import parked_locks
from dlm.node.locks.operations import Operations
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.node import LockNode
from dlm.protocol.modes import CR, EX, NL, PR, PW
from dlm.table.copies.outbox import Outbox
from dlm.table.copies.table_copy import Replica
from dlm.table.failures import Failures
from dlm.table.grants.lock import NOBODY, UNITS, Keeping, Lock, State
from tests.dlm.keeping import KEEP_S, LEASE_S
from tests.dlm.parking import dismiss, overdue, overdue_lock, parked_lock, until_overdue
from tests.dlm.raw_sessions import Raw, secret, stable_stage
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named, reverted

SOON_S = LEASE_S / 8  #: a few rotations of the token
NO_WAY = reverted(Replica.send, "self.before_request(asked)", "pass")
NO_REPEAT = reverted(Operations.repeat_try, "if request is None or", "if True or")


def seconds_until(stage, condition):
    began = stage.cluster.now
    stage.until(condition, 4 * KEEP_S)
    return stage.cluster.now - began


def end_time_at(stage, node):
    """Make all parked locks overdue at one node, as if the others had joined later."""
    parked = stage.locks.lockers[node].parked
    parked.adopt([row._replace(left_us=0) for row in parked.times_left()])


# -- without a request


def test_a_lock_that_nobody_requests_is_resumed_long_after_its_time():
    stage = stable_stage()
    fence = parked_lock(stage)
    assert 0 < seconds_until(stage, lambda: overdue(stage)) - LEASE_S - KEEP_S < LEASE_S / 2
    stage.cluster.advance(KEEP_S)
    assert stage.parked()
    assert Raw(stage, 2).resume()["fence"] == fence
    assert Raw(stage, 3).lock(noqueue=True) == "again"
    assert [locker.status()["lost"] for locker in stage.locks.lockers.values()] == [0, 0, 0]


def test_it_expires_at_the_time_limit_and_is_then_counted_once_with_its_cause(monkeypatch):
    monkeypatch.setattr(parked_locks, "OVERDUE_US", round(3 * KEEP_S * 1e6))
    stage = stable_stage()
    parked_lock(stage)
    until_overdue(stage)
    assert abs(seconds_until(stage, lambda: not stage.parked()) - 3 * KEEP_S) < SOON_S
    assert Raw(stage, 2).resume() == "unknown"
    assert sum(locker.status()["lost"] for locker in stage.locks.lockers.values()) == 1
    first = stage.locks.lockers[1]
    assert ["did not read" in why for why in first.losses.here.counts(first.replica.now)] == [True]


def test_a_timer_that_fires_late_does_not_extend_the_time_limit():
    stage = stable_stage()
    parked_lock(stage)
    stage.cluster.advance(SOON_S)
    parked = stage.locks.lockers[3].parked
    due, _, lock = parked.timers[0]
    parked.run(due + parked_locks.OVERDUE_US // 2)
    assert stage.locks.lockers[3].table.waits.overdue.since[lock] == due


def test_the_oldest_ones_expire_beyond_the_limit_on_their_number(monkeypatch):
    monkeypatch.setattr(parked_locks, "MAX_OVERDUE", 2)
    stage = stable_stage()
    for name in (b"a", b"b"):
        overdue_lock(stage, name=name)
    client = Raw(stage, 1)
    client.hold(name=b"c")
    dismiss(client)
    stage.cluster.advance(SOON_S)
    assert [resource.name for resource in stage.locks.lockers[3].table.waits.parked.values()] == [b"\0b", b"\0c"]


def test_a_broken_lock_expires_when_its_time_is_over():
    stage = stable_stage()
    holder = Raw(stage, 1)
    fence = holder.lock()["fence"]
    holder.call("keep", h=1, secret=secret())
    reply = Raw(stage, 2).call("break", name=b"r", node=1, session=holder.end.number, h=1, fence=fence)
    assert reply == {"outcome": "broken"}
    dismiss(holder)
    stage.until(stage.parked)
    assert 0 < seconds_until(stage, lambda: not stage.parked()) - LEASE_S - KEEP_S < LEASE_S / 2


@fails_with(reverted(ParkedLocks._review_lockspaces, "not space.options.settles", "False"))
def test_it_expires_when_its_lockspace_stops_settling():
    stage = stable_stage()
    operator = Raw(stage, 2)
    operator.call("space_create", space="s", answer="stable")
    overdue_lock(stage)
    fence = overdue_lock(stage, space="s")
    operator.call("space_set", answer="delivery")
    stage.cluster.advance(SOON_S)
    assert [lock.fence for lock in stage.parked()] == [fence]


def test_overdue_locks_leave_the_nodes_quiet():
    stage = stable_stage()
    overdue_lock(stage)
    stage.cluster.advance(LEASE_S)
    for locker in stage.locks.lockers.values():
        assert locker.schedule.compute()[1]
        assert locker.parked.next_deadline() - locker.replica.now > parked_locks.OVERDUE_US // 2


def calls_with_overdue_locks(count):
    """Return how many calls an idle turn, a status and two requests take beside this many overdue readers."""
    stage = stable_stage(nodes=1)
    locker, client = stage.locks.lockers[1], Raw(stage, 1)
    client.lock(mode=PR)
    client.ticket()
    table = locker.table
    resource = table.find(b"\0r").resource
    for number in range(count):
        lock = Lock((NOBODY, 1, number), PR)
        lock.mode, lock.state, lock.fence, lock.kept = PR, State.GRANTED, number, Keeping(secret(number), 0, 0)
        resource.add(lock)
        resource.held += UNITS[PR]
    while table.waits.newly_parked:
        locker.fire(locker.replica.now)
    with Profile() as profile:
        locker.fire(locker.replica.now)
        locker.next_deadline()
        locker.status()
        locker.parked.make_way([(b"\0r", PR)])
        locker.parked.make_way([(b"\0s", EX)])
    assert len(overdue(stage, 1)) == count
    return sum(entry.callcount for entry in profile.getstats())


def test_the_work_of_a_turn_and_of_a_request_does_not_grow_with_overdue_locks():
    assert calls_with_overdue_locks(2000) == calls_with_overdue_locks(2)


def test_many_waiters_at_busy_nodes_get_the_locks_of_a_dead_host_after_one_lease(monkeypatch):
    stage, numbers = stable_stage(), range(1, 201)
    holder, waiter = Raw(stage, 1), Raw(stage, 3)
    holder.result([holder.send("lock", h=h, name=b"r%d" % h, mode=EX) for h in numbers][-1])
    holder.result([holder.send("keep", h=h, secret=secret(), ticket_only=True) for h in numbers][-1])
    asked = {waiter.send("lock", h=h, name=b"r%d" % h, mode=EX) for h in numbers}
    stage.cluster.advance(SOON_S)
    monkeypatch.setattr(Outbox, "__len__", lambda self: WINDOW + len(self._entries))  # as with many busy clients
    stage.crash(1)
    stage.until(lambda: asked <= waiter.results.keys(), LEASE_S + SOON_S)


# -- requests


def test_a_request_that_has_waited_is_granted_when_the_time_is_over():
    stage = stable_stage()
    parked_lock(stage)
    began, grant = stage.cluster.now, Raw(stage, 3).lock(valblk=True)
    assert 0 < stage.cluster.now - began - LEASE_S - KEEP_S < LEASE_S / 2
    assert not grant["value_valid"]
    assert Raw(stage, 2).resume() == "unknown"


def test_a_node_expires_a_lock_for_the_request_of_a_node_with_a_later_timer():
    stage = stable_stage()
    parked_lock(stage)
    stage.until(lambda: stage.parked(2))
    end_time_at(stage, 2)
    stage.cluster.advance(SOON_S)
    waiter = Raw(stage, 3)
    rid = waiter.send("lock", h=1, name=b"r", mode=EX)
    assert seconds_until(stage, lambda: rid in waiter.results) < SOON_S


def test_a_quiet_node_notices_a_request_that_joins_a_queue():
    stage = stable_stage()
    Raw(stage, 1).lock(mode=PW)
    parked_lock(stage, CR)
    Raw(stage, 1).send("lock", h=1, name=b"r", mode=PR)
    stage.cluster.advance(SOON_S)
    end_time_at(stage, 2)
    waiter = Raw(stage, 3)
    stage.cluster.advance(SOON_S)
    assert overdue(stage, 2)
    assert stage.locks.lockers[2].schedule.quiet_until
    waiter.send("lock", h=1, name=b"r", mode=EX)
    assert seconds_until(stage, lambda: not stage.parked()) < SOON_S


def asking(kind, client):
    """Prepare a client, and return what sends its try for ``r``."""
    if kind == "convert":
        client.lock(mode=NL)
        return lambda: client.send("convert", h=1, mode=EX, noqueue=True)
    if kind == "lock_all":
        return lambda: client.send("lock_all", h=1, locks=[[b"q", EX], [b"r", EX], [b"s", EX]], noqueue=True)
    return lambda: client.send("lock", h=1, name=b"r", mode=EX, noqueue=True)


every_try = pytest.mark.parametrize("kind", ["lock", "convert", "lock_all"])


@every_try
def test_a_try_succeeds_with_one_request(kind):
    stage = stable_stage()
    client = Raw(stage, 3)
    send = asking(kind, client)
    overdue_lock(stage)
    with NO_REPEAT.alive():
        assert isinstance(client.result(send()), dict)


@every_try
def test_a_try_that_is_in_flight_when_the_holders_node_fails_succeeds(kind):
    stage = stable_stage()
    client = Raw(stage, 3)
    send = asking(kind, client)
    Raw(stage, 1).hold()
    let_go = stage.delay_messages(3)
    rid = send()
    stage.crash(1)
    let_go()
    assert isinstance(client.result(rid), dict)


@every_try
def test_a_try_still_fails_for_another_holder_and_names_only_that_one(kind):
    stage = stable_stage()
    client, holder = Raw(stage, 3), Raw(stage, 2)
    send = asking(kind, client)
    fence = holder.lock(mode=PR)["fence"]
    overdue_lock(stage, PR)
    assert client.result(send()) == "again"
    assert [each["fence"] for each in client.frames[-1][2]["holders"]] == [fence]


@pytest.mark.parametrize(
    ("held", "asked", "stays"),
    [
        (PR, PR, True),
        (CR, PW, True),
        (PR, NL, True),
        (PR, PW, False),
        (PW, CR, False),
        (EX, NL, False),
        (NL, NL, False),
    ],
)
@pytest.mark.long(except_every=3)
def test_a_reader_yields_only_to_a_conflicting_request_and_other_locks_to_any(held, asked, stays):
    stage = stable_stage()
    overdue_lock(stage, held)
    assert Raw(stage, 3).lock(mode=asked, noqueue=True)["mode"] == asked
    assert (Raw(stage, 2).resume() != "unknown") == stays


@fails_with(NO_WAY, named(MUTANTS, "late: an overdue writer or NL lock yields only to conflicting requests"))
def test_nobody_reads_the_value_block_of_an_overdue_writer_as_valid():
    stage = stable_stage()
    reader = Raw(stage, 3)
    reader.lock(mode=NL)
    overdue_lock(stage)
    assert not reader.call("convert", h=1, mode=NL, valblk=True)["value_valid"]


def test_the_first_request_after_a_failure_finds_a_lock_whose_parking_was_deferred(monkeypatch):
    stage = stable_stage()
    reader = Raw(stage, 3)
    reader.lock(mode=NL)
    Raw(stage, 1).hold()
    monkeypatch.setattr(LockNode, "tidy", lambda node: None)
    monkeypatch.setattr("dlm.table.state.TableState.pending_up_to", 0)
    stage.crash(1)
    stage.until(lambda: stage.locks.lockers[3].table.deferred and stage.locks.lockers[3].replica.may_reply)
    assert not reader.call("convert", h=1, mode=NL, valblk=True)["value_valid"]


def test_one_request_sends_a_limited_number_of_messages_at_a_time(monkeypatch):
    monkeypatch.setattr(parked_locks, "AHEAD_OF_REQUEST", 2)
    stage = stable_stage()
    for number in range(5):
        overdue_lock(stage, PR, number=number)
    client = Raw(stage, 3)
    rid = client.send("lock", h=1, name=b"r", mode=EX, noqueue=True)
    assert len(stage.locks.lockers[3].replica.outbox) == 3
    assert client.result(rid)["mode"] == EX


# -- a lock with only a ticket


def silence(stage, holder):
    stage.cluster.partition({1}, {2, 3})


def full_stop(stage, holder):
    stage.stop_together(1, 2, 3)
    stage.start(2, 3)


FAULTS = {
    "silence": silence,
    "crash": lambda stage, holder: stage.crash(1),
    "session": lambda stage, holder: dismiss(holder),
    "goodbye": lambda stage, holder: stage.stop(1),
    "full stop": full_stop,
}


def passing_on(fault, delay_s, has_ticket):
    """Return after how many seconds the next holder has the lock, and whether its value block is valid."""
    stage = stable_stage()
    holder = Raw(stage, 1)
    holder.call("space_create", space="s", answer="stable", lock_delay_ms=round(1000 * delay_s))
    holder.lock(space="s")
    while holder.call("pin", h=1) != {"pinned": True}:
        pass
    if has_ticket:
        holder.ticket()
    began = stage.cluster.now
    FAULTS[fault](stage, holder)
    rival = Raw(stage, 3)
    rival.call("space_open", space="s")
    grant = rival.lock(space="s", valblk=True)
    return stage.cluster.now - began, grant["value_valid"]


@pytest.mark.parametrize("delay_s", [0, 3 * LEASE_S])
@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.long(except_every=3)
def test_a_lock_with_only_a_ticket_passes_on_like_an_ordinary_one(fault, delay_s):
    ordinary, with_ticket = passing_on(fault, delay_s, False), passing_on(fault, delay_s, True)
    assert with_ticket == (pytest.approx(ordinary[0], abs=SOON_S), False)
    assert not ordinary[1]


@fails_with(reverted(Failures.note_affected, "lock.mode > NL", "lock.mode > NL and not lock.kept"))
def test_the_grace_period_covers_the_lock_of_a_silent_host():
    stage = stable_stage()
    holder = Raw(stage, 1)
    holder.hold()
    silence(stage, holder)
    began, valid_s = stage.cluster.now, (holder.end.deadline - stage.cluster[1].clock()) / 1e6
    Raw(stage, 3).lock()
    assert valid_s < stage.cluster.now - began < valid_s + LEASE_S / 2


def test_a_saved_table_gives_an_overdue_lock_with_a_keep_time_its_whole_time_again():
    stage = stable_stage()
    parked_lock(stage)
    until_overdue(stage)
    full_stop(stage, None)
    assert seconds_until(stage, lambda: overdue(stage)) > KEEP_S + LEASE_S / 2


# -- the times of another member


def test_a_node_adopts_only_earlier_times_and_only_for_the_same_parking():
    stage = stable_stage()
    parked_lock(stage)
    stage.cluster.advance(SOON_S)
    stage.locks.lockers[3].replica.now = stage.cluster[3].clock()  # as during an input
    parked = stage.locks.lockers[3].parked
    (row,) = parked.times_left()
    assert 0 < row.left_us / 1e6 - KEEP_S < 2 * LEASE_S
    others = [{"ticket": b"x" * 16}, {"move": 7}, {"fence": 7}, {"name": b"\0x"}]
    parked.adopt([row._replace(left_us=0, **other) for other in others])
    parked.adopt([row._replace(left_us=2 * row.left_us)])
    assert list(parked.times_left()) == [row]
    parked.adopt([row._replace(left_us=100_000)])
    assert 0.1 < seconds_until(stage, lambda: overdue(stage)) < 0.1 + SOON_S
    parked.adopt([row._replace(left_us=-5_000_000)])
    assert [each.left_us for each in parked.times_left()] == [-5_000_000]
