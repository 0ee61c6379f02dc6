"""However a node takes a lock from a client, others get it only when that client cannot rely on it any more."""

from __future__ import annotations

import pytest

from tests.dlm.bus import CLIENT, LEASE, MS, Bus
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named


def done(bus, rid):
    bus.run()
    assert isinstance(bus.result(rid), dict), bus.result(rid)


@pytest.fixture
def bus():
    """Session 1 of node 1 holds jobs/x, as handle 1. It reads nothing unless a test says so."""
    bus = Bus()
    for node in (1, 2):
        done(bus, bus.call(node, "space_create", space="jobs"))
    done(bus, bus.lock(1, b"x", space="jobs")[0])
    bus.confirming = False
    bus.generation = bus[1].service.lease(1)[0]
    return bus


def has_lease(bus):
    generation, deadline = bus[1].service.lease(1)
    return generation == bus.generation and deadline > bus.now


def force(bus, at=2):
    done(bus, bus.call(at, "space_release", space="jobs", force=2))
    done(bus, bus.call(at, "space_create", space="jobs"))


def purge(bus):
    bus.call(1, "purge", pid=CLIENT.pid)


def stop(bus):
    bus[1].service.leaving(bus.now)


def confirm(bus):
    bus[1].confirm()


WAYS = pytest.mark.parametrize("take", [force, purge, stop])


def taken(bus, take, at=2):
    """Take the lock, and return another request for it."""
    take(bus)
    bus.run()
    rid, _ = bus.lock(at, b"x", space="jobs")
    bus.advance(100 * MS)
    assert not bus.granted(rid)
    return rid


@WAYS
def test_a_holder_that_reads_nothing_keeps_the_lock_for_its_lease_and_gets_no_other(bus, take):
    rid = taken(bus, take)
    bus.advance(LEASE - 200 * MS)
    assert not bus.granted(rid)
    bus.advance(100 * MS)
    assert not has_lease(bus)
    bus.advance(200 * MS)
    assert bus.granted(rid)
    assert not has_lease(bus)


@fails_with(named(MUTANTS, "a holder that has not confirmed a forced release keeps its lease"))
def test_a_lease_that_outlives_a_forced_release_is_noticed(bus):
    test_a_holder_that_reads_nothing_keeps_the_lock_for_its_lease_and_gets_no_other(bus, force)


@WAYS
@pytest.mark.parametrize("word", [confirm, lambda bus: bus.call(1, "unlock", h=1), lambda bus: bus.close(1)],
                         ids=["confirms", "releases", "ends"])  # fmt: skip
def test_the_lock_is_free_as_soon_as_its_holder_knows(bus, take, word):
    rid = taken(bus, take)
    word(bus)
    bus.run()
    assert bus.granted(rid)


@pytest.mark.parametrize("take", [force, purge])
def test_a_holder_that_confirms_late_gets_its_lease_again(bus, take):
    taken(bus, take)
    bus.advance(2 * LEASE)
    confirm(bus)
    assert has_lease(bus)


def test_a_purge_is_answered_when_its_locks_are_released(bus):
    rid = bus.call(1, "purge", pid=CLIENT.pid)
    bus.run()
    assert bus.result(rid) is None
    confirm(bus)
    assert bus.result(rid) == {"purged": 1}


@fails_with(named(MUTANTS, "a forced release waits for no holder"))
def test_a_node_that_falls_silent_before_a_forced_release_is_waited_for(bus):
    """It still acknowledges the release and the new lockspace, but delivers neither."""
    bus.kill(1)
    for verb, args in (("space_release", {"force": 2}), ("space_create", {})):
        rid = bus.call(2, verb, space="jobs", **args)
        bus.run()
        bus[2].service.received(bus[2].delivered + 1, bus.now)
        done(bus, rid)
    rid, _ = bus.lock(2, b"x", space="jobs")
    bus.advance(500 * MS)
    bus.view([2, 3])
    bus.advance(LEASE - 600 * MS)
    assert has_lease(bus)
    assert not bus.granted(rid)
    bus.advance(LEASE)
    assert bus.granted(rid)


def test_a_view_that_brings_a_forced_release_gives_its_holders_no_new_lease(bus):
    """Node 1 has received the release, so node 2 waits from then on. But it delivers it only with the view."""
    bus.call(2, "space_release", space="jobs", force=2)
    bus.sequence()
    bus.deliver(2, 3)
    _, before = bus[1].service.lease(1)
    bus.now += 500 * MS
    enter = bus[1].service.view

    def with_a_token_of_the_recovery(view, now):
        bus[1].host.lease_basis = now
        enter(view, now)

    bus[1].service.view = with_a_token_of_the_recovery
    bus.view([1, 2, 3])
    assert bus[1].service.lease(1) == (bus.generation, before)


@pytest.mark.parametrize("held", [False, True])
def test_a_node_that_joins_after_a_forced_release_waits_for_its_holders(bus, held):
    bus[3].service.leaving(bus.now)
    bus.run()
    bus.kill(3)
    bus.view([1, 2])
    force(bus)
    if not held:
        confirm(bus)
        bus.run()
    bus.boot(3)
    bus.view([1, 2, 3])
    done(bus, bus.call(3, "space_create", space="jobs"))
    rid, _ = bus.lock(3, b"x", space="jobs")
    bus.advance(100 * MS)
    assert bus.granted(rid) != held
    bus.advance(LEASE)
    assert bus.granted(rid)


@fails_with(named(MUTANTS, "a node that has missed a forced release waits for no holder"))
def test_a_joining_node_that_does_not_wait_is_noticed(bus):
    test_a_node_that_joins_after_a_forced_release_waits_for_its_holders(bus, held=True)


def test_many_grants_that_wait_for_former_holders_do_not_keep_the_node_busy(bus):
    force(bus)
    rids = [bus.lock(2, b"%d" % number, space="jobs")[0] for number in range(400)]
    bus.run()
    bus.tokens()
    assert not bus[2].service.replica.backlog.busy
    assert not any(map(bus.granted, rids))
    confirm(bus)
    bus.run()
    assert all(map(bus.granted, rids))


@pytest.mark.parametrize(("strength", "at"), [(0, 1), (0, 2), (2, 2)])
def test_a_release_frees_no_lock_of_a_node_that_waits_for_its_holders_to_stop(bus, strength, at):
    stop(bus)
    bus.call(at, "space_release", session=2, space="jobs", force=strength)
    bus.advance(100 * MS)
    made = bus.call(2, "space_create", space="jobs")
    bus.advance(100 * MS)
    rid, _ = bus.lock(2, b"x", space="jobs")
    bus.advance(100 * MS)
    assert bus.result(made) is not None
    assert not bus.granted(rid)
    bus.advance(LEASE)
    done(bus, bus.call(2, "space_create", session=2, space="jobs"))
    later, _ = bus.lock(2, b"y", session=2, space="jobs")
    bus.run()
    assert bus.granted(later)


def test_the_close_of_a_released_lockspace_confirms_its_losses(bus):
    rid = taken(bus, force)
    bus.call(1, "space_close", space="jobs")
    bus.run()
    assert bus.granted(rid)
    bus.advance(2 * LEASE)
    assert has_lease(bus)


@pytest.mark.parametrize("take", [force, purge])
def test_a_client_that_never_confirms_gets_valid_locks_again_but_not_the_lost_one(bus, take):
    taken(bus, take)
    bus.advance(2 * LEASE)
    rid, _ = bus.lock(1, b"new")
    done(bus, rid)
    bus.advance(2 * LEASE)
    generation, deadline = bus[1].service.lease(1)
    assert bus.result(rid)["generation"] == generation > bus.generation
    assert deadline > bus.now
    assert bus[1].service.lease(2)[0] == bus.generation


def test_a_new_grant_does_not_end_the_other_locks_of_a_client_that_confirms_late(bus):
    done(bus, bus.lock(1, b"other")[0])
    taken(bus, force)
    bus.advance(2 * LEASE)
    done(bus, bus.lock(1, b"new")[0])
    assert not has_lease(bus)
    confirm(bus)
    assert has_lease(bus)
