"""An administrative request is confirmed only when all members have it, although its node delivers it sooner."""

from __future__ import annotations

import pytest

import dlm
from dlm.node.locks import deferred_replies
from dlm.node.locks.confirmations import Confirmations
from dlm.node.lockspaces.access import LockspaceAccess
from dlm.protocol.modes import NL
from dlm.table.copies.table_copy import State
from tests.dlm.bus import LEASE, MS, Bus
from tests.dlm.fencing import FencedBus
from tests.dlm.keeping import LEASE_S, KeepStage
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named, reverted

ON_DELIVERY = named(MUTANTS, "a change of a lockspace is confirmed on delivery")
GRACE_PERIOD = LEASE + 200 * MS


def done(bus, rid):
    bus.run()
    assert isinstance(bus.result(rid), dict), bus.result(rid)
    return bus.result(rid)


def with_lockspace(bus, **options):
    for node in bus.alive():
        done(bus, bus.call(node.id, "space_create", space="jobs", **options))
    return bus


def after_a_failure(**options):
    """Node 5 has failed with a lock, and no member has a fence agent."""
    bus = with_lockspace(FencedBus(5, at=(), section={"lockspace": {}}), **options)
    done(bus, bus.lock(5, b"x", space="jobs")[0])
    bus.kill(5)
    bus.view([1, 2, 3, 4])
    bus.advance(GRACE_PERIOD)
    return bus


def deliver_alone(bus, node=1):
    """The node has the token, so it delivers its own messages. No other member receives them."""
    for _ in range(3):
        bus.sequence(node)
        bus.deliver(node)
        bus[node].service.fire(bus.now)


def exclude_and_admit(bus):
    everybody = [node.id for node in bus.alive()]
    bus.view([1])
    bus.view(everybody[1:], primary=True)
    bus.advance(GRACE_PERIOD)
    bus.view(everybody)
    bus.advance(GRACE_PERIOD)


def asking(verb, make=lambda: with_lockspace(Bus()), /, **args):
    def ask():
        bus = make()
        return bus, bus.call(1, verb, **args)

    return ask


def pinning():
    bus = Bus()
    rid, h = bus.lock(1, b"x", NL)
    done(bus, rid)
    done(bus, bus.lock(2, b"x", NL)[0])
    return bus, bus.call(1, "pin", h=h)


REQUESTS = {
    "create": asking("space_create", space="new", exclusive=True),
    "set": asking("space_set", space="jobs", recovery=True),
    "release": asking("space_release", space="jobs"),
    "forced release": asking("space_release", space="jobs", force=2),
    "recovered": asking("recovered", lambda: after_a_failure(recovery=True), space="jobs", node=5),
    "fence_ack": asking("fence_ack", lambda: after_a_failure(fencing=True), node=5),
    "purge": asking("purge", node=2),
    "pin": pinning,
}


@pytest.mark.parametrize("name", REQUESTS)
def test_a_request_that_the_majority_never_gets_is_not_confirmed(name):
    bus, rid = REQUESTS[name]()
    deliver_alone(bus)
    exclude_and_admit(bus)
    assert bus.result(rid) == "lost"


@pytest.mark.parametrize("view", [False, True], ids=["same view", "next view"])
@pytest.mark.parametrize("name", REQUESTS)
def test_a_request_is_confirmed_when_the_other_members_have_it(name, view):
    bus, rid = REQUESTS[name]()
    deliver_alone(bus)
    assert bus.result(rid) is None
    if view:
        bus.view([node.id for node in bus.alive()])
    done(bus, rid)


@fails_with(reverted(Confirmations.confirm_sent, "self._replica.outbox.ring == membership", "True"))
def test_a_purge_that_never_left_its_node_is_not_confirmed_in_the_next_membership():
    bus, rid = REQUESTS["purge"]()
    exclude_and_admit(bus)
    assert bus.result(rid) == "lost"


def test_a_node_without_a_table_refuses_to_purge_another_node():
    bus = Bus(bootstrap=False)
    bus.view([1])
    assert bus.result(bus.call(1, "purge", node=2)) == "no_quorum"


@fails_with(reverted(LockspaceAccess.open, " and not is_changing(self._replica, space.prefix)", ""))
def test_a_lockspace_that_only_this_node_has_is_not_opened():
    bus = Bus()
    creation = bus.call(1, "space_create", space="new")
    deliver_alone(bus)
    second = bus.call(1, "space_create", 2, space="new")
    deliver_alone(bus)
    assert bus.result(second) is None
    exclude_and_admit(bus)
    assert done(bus, creation) == done(bus, second) == bus[2].table.spaces.get("new").row()


def test_a_lockspace_that_is_released_before_its_creation_is_confirmed_does_not_stay_open():
    bus = Bus()
    creation = bus.call(1, "space_create", space="new")
    deliver_alone(bus)
    release = bus.call(1, "space_release", 2, space="new", force=2)
    deliver_alone(bus)
    assert (done(bus, creation)["name"], done(bus, release)) == ("new", {})
    assert bus.result(bus.lock(1, b"x", space="new")[0]) == "no_space"


@fails_with(reverted(deferred_replies.why_deferred, "is_changing(replica, handle.key)", "False"))
def test_a_deferred_grant_also_waits_for_options_that_were_set_after_its_decision():
    bus = with_lockspace(Bus(4), answer="delivery")
    bus.kill(4)
    bus.view([1, 2, 3])
    grant, _ = bus.lock(1, b"x", space="jobs")
    bus.advance(LEASE - 100 * MS)
    bus.call(1, "space_set", space="jobs", recovery=True)
    deliver_alone(bus)
    bus.now += 300 * MS  # the grace period ends
    bus[1].service.fire(bus.now)
    assert bus.result(grant) is None
    done(bus, grant)


@fails_with(ON_DELIVERY)
def test_a_program_is_not_told_of_an_option_that_is_lost_with_its_node():
    stage = KeepStage()
    operator, other = stage.program(1), stage.program(2)
    stage.call(operator, lambda: operator.client.create_space("jobs"))
    stage.mute(1)
    change = stage.begin(operator, lambda: operator.client.set_space("jobs", recovery=True))
    stage.until(lambda: stage.locks.lockers[1].table.spaces.get("jobs").options.recovery)
    stage.cluster.advance(LEASE_S / 20)
    stage.cluster.partition({1}, {2, 3})
    stage.cluster.network.drop = None
    stage.cluster.advance(3 * LEASE_S)
    stage.cluster.heal()
    assert isinstance(stage.result(change), dlm.NotConnected)
    assert not any(space.recovery for space in stage.call(other, other.client.spaces))


def test_a_break_is_not_confirmed_while_only_the_node_of_the_holder_has_the_seal():
    stage = KeepStage()
    holder, held = stage.holder()
    _, mine = stage.holder(remote=False, mode="NL", keep=False)
    (lock,) = stage.locks.lockers[1].table.waits.kept
    args = dict(zip(("node", "session", "h"), lock.key, strict=True), name=b"r", fence=held.fence)
    holder.cut_off()
    stage.mute(1)
    reply = mine._session.request("break", args)
    stage.until(lambda: stage.locks.lockers[1].taken.unreleased)
    stage.cluster.advance(LEASE_S / 10)
    assert not reply.done()
    stage.cluster.network.drop = None
    stage.until(reply.done)
    assert reply.error is None


def test_a_node_that_is_catching_up_purges_another_node_afterwards():
    bus = Bus()
    done(bus, bus.lock(2, b"x", session=2, persistent=True)[0])
    bus.close(2, 2)
    bus.run()
    bus.view([1])
    waiter, _ = bus.lock(3, b"x")
    bus.sequence(3)
    bus.deliver(2, 3)
    bus.view([1, 2, 3])
    assert bus[1].service.replica.state is State.CATCHING_UP
    assert done(bus, bus.call(1, "purge", node=2)) == {"purged": None}
    bus.advance(GRACE_PERIOD)
    assert bus.granted(waiter)


def test_a_purge_outlasts_a_loss_of_the_quorum():
    bus = Bus()
    for node in (1, 2, 3):
        bus.view([node])
    purge = bus.call(1, "purge", node=2)
    bus.view([1, 2, 3])
    assert done(bus, purge) == {"purged": None}


@pytest.mark.parametrize("verb", ["space_open", "space_create"])
def test_an_opening_that_prefers_an_error_gets_one_when_the_quorum_is_lost(verb):
    bus = with_lockspace(Bus())
    bus.call(1, "space_set", space="jobs", recovery=True)
    deliver_alone(bus)
    impatient = bus.call(1, verb, 2, space="jobs", no_quorum="fail")
    patient = bus.call(1, verb, 2, space="jobs")
    deliver_alone(bus)
    bus.view([1])
    assert (bus.result(impatient), bus.result(patient)) == ("no_quorum", None)
    bus.view([1, 2, 3])
    assert done(bus, patient)["recovery"]
