"""Every lost lock is logged with its cause, and is counted once in the cluster."""

import pytest

from dlm.node.locks.losses import ABANDONED, LOST, PAUSE_US, PROGRAMS_PER_CAUSE
from tests.dlm.bus import LEASE, Bus
from tests.dlm.caching import done, idle
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.dlm.raw_sessions import Raw, stable_stage
from tests.lab.ring.simulator.host import SESSION
from vsync.service import Credentials


class Account:
    """What the nodes log and count."""

    def __init__(self, services):
        self.services, self.events = services, []
        for node, service in services.items():
            service.host.event = lambda name, node=node, **fields: self.events.append((node, name, fields))

    def lines(self, node, event=LOST):
        return [fields for at, name, fields in self.events if (at, name) == (node, event)]

    def logged(self, node, event=LOST):
        return [(line["cause"], line["count"], line.get("locks")) for line in self.lines(node, event)]

    def counted(self):
        return [service.status()["lost"] for service in self.services.values()]

    def check(self, node):
        return " ".join(row["cause"] for row in self.services[node].status()["findings"])


@pytest.fixture
def bus():
    bus = Bus(3)
    bus.account = Account({node.id: node.service for node in bus.alive()})
    return bus


@pytest.fixture
def stage():
    stage = KeepStage()
    stage.account = Account(stage.locks.lockers)
    return stage


def dismiss(bus, code="slow", session=1):
    bus[1].service.interrupted(session, code, bus.now)
    bus.close(1, session)


def evict(bus):
    bus.view([2, 3])
    bus.advance(2 * LEASE)
    bus.view([1, 2, 3])


def stop(bus):
    bus[1].service.leaving(bus.now)


def expire(stage):
    stage.cluster.advance(KEEP_S + 6 * LEASE_S)
    assert not stage.parked()


ENDS = pytest.mark.parametrize(("end", "cause"), [(dismiss, "slow"), (evict, "evicted"), (stop, "stopped")])


@ENDS
def test_a_held_lock_is_lost_but_not_an_idle_one_or_a_request(bus, end, cause):
    done(bus, bus.lock(2, b"taken")[0])
    idle(bus, b"idle")
    bus.lock(1, b"taken")
    done(bus, bus.lock(1, b"held")[0])
    end(bus)
    bus.advance(LEASE)
    assert bus.account.logged(1) == [(cause, 1, ["held"])]
    assert [(line["program"], line["pid"]) for line in bus.account.lines(1)] == [("client", 100)]
    assert sum(bus.account.counted()) == 1
    assert "have lost a lock" in bus.account.check(1)


@ENDS
def test_many_locks_make_one_line(bus, end, cause):
    for number in range(300):
        bus.lock(1, b"%d" % number)
        if number % 50 == 49:
            bus.run()
    assert bus[1].service.sessions[1].handles.packed_in(b"\0")
    end(bus)
    bus.advance(2 * PAUSE_US, LEASE)
    assert [(why, count, len(names)) for why, count, names in bus.account.logged(1)] == [(cause, 300, 10)]
    assert sum(bus.account.counted()) == 300


def test_many_programs_make_a_few_lines(bus):
    for session in range(10, 50):
        bus[1].service.open(session, Credentials(session, 0, 0, "worker"), bus.now)
        done(bus, bus.lock(1, b"%d" % session, session=session)[0])
        dismiss(bus, session=session)
    bus.advance(LEASE)
    assert [line["count"] for line in bus.account.lines(1)] == [1] * PROGRAMS_PER_CAUSE + [40 - PROGRAMS_PER_CAUSE]


def test_a_program_that_exits_has_lost_nothing(bus):
    done(bus, bus.lock(1, b"local")[0])
    done(bus, bus.lock(1, b"remote", session=2)[0])
    bus.close(1)
    dismiss(bus, "disconnected", 2)
    bus.advance(LEASE)
    assert (bus.account.logged(1), bus.account.counted(), bus.account.check(1)) == ([], [0, 0, 0], "")
    assert bus.account.logged(1, ABANDONED) == [("disconnected", 1, ["remote"])]


def test_the_other_members_report_what_a_stop_has_cost(bus):
    done(bus, bus.lock(1)[0])
    stop(bus)
    bus.run()
    assert bus.account.logged(1) == [("stopped", 1, ["R"])], "it is logged before the goodbye"
    assert bus.account.counted() == [0, 1, 0]
    for node in (2, 3):
        assert bus.account.logged(node) == [("stopped", 1, None)]
        assert "the daemon of n1 was stopped" in bus.account.check(node)


def test_a_forced_release_costs_only_the_locks_of_its_lockspace(bus):
    done(bus, bus.call(1, "space_create", space="jobs"))
    bus.lock(1, b"other")
    done(bus, bus.lock(1, b"secret", space="jobs")[0])
    done(bus, bus.call(2, "space_release", space="jobs", force=2))
    bus.advance(LEASE)
    assert bus.account.logged(1) == [("released", 1, ["secret (lockspace jobs)"])]
    assert bus.account.counted() == [1, 0, 0]
    assert "by force" in bus.account.check(1)
    assert "secret" not in bus.account.check(1)


@pytest.mark.parametrize(("keep", "cause"), [(False, "silent"), (True, "expired")])
def test_a_silent_remote_program_is_named_as_the_cause(stage, keep, cause):
    holder, _ = stage.holder(keep=keep)
    holder.process.stopped = True
    expire(stage)
    assert stage.account.logged(1) == [(cause, 1, ["r"])]
    assert "the remote program stalled" in stage.account.check(1)
    assert sum(stage.account.counted()) == 1


def test_an_expiry_is_reported_although_its_node_has_crashed(stage):
    stage.holder(remote=False)
    stage.crash(1)
    expire(stage)
    assert stage.account.logged(2) == stage.account.logged(3) == [("expired", 1, ["r"])]
    assert sum(stage.account.counted()) == 1


def test_a_node_that_overrides_the_quorum_has_lost_the_table_and_was_not_evicted(stage):
    stage.holder(remote=False, keep=False)
    stage.crash(2), stage.crash(3)
    stage.cluster.run_until(lambda: len(stage.cluster[1].view.members) == 1, 30)
    stage.cluster[1].request(SESSION, 1 << 21, "node", "bootstrap", {"override": True})
    stage.cluster.run_until(lambda: stage.account.logged(1), 30)
    assert stage.account.logged(1) == [("table_lost", 1, ["r"])]


@pytest.mark.parametrize("keep", [False, True])
def test_a_broken_lock_is_not_counted_again_when_its_session_ends(stage, keep):
    holder, _ = stage.holder(keep=keep)
    holder.process.stopped = True
    stage.cluster.advance(1.5 * LEASE_S)
    operator = stage.program(2)
    assert len(stage.call(operator, lambda: operator.client.break_lock("r"))) == 1
    expire(stage)
    assert stage.account.logged(1) == [("broken", 1, ["r"])]
    assert stage.account.counted() == [1, 0, 0]


@pytest.mark.parametrize("remote", [False, True])
@pytest.mark.usefixtures("only_own_log")
def test_a_lock_that_is_resumed_is_not_lost(stage, remote, caplog):
    holder, held = stage.holder(remote, keep=None)
    holder.goes_to = 2 if remote else 1
    stage.stop(1)
    stage.start(1)
    expire(stage)
    assert held.valid
    assert not [name for _, name, _ in stage.account.events if name in (LOST, ABANDONED)]
    assert stage.account.counted() == [0, 0, 0]
    assert "lost" not in caplog.text


def test_a_kept_lock_is_lost_with_the_table(stage):
    _, held = stage.holder(remote=False)
    stage.crash(1, 2, 3)
    stage.start(1, 2, 3)
    expire(stage)
    assert not held.valid
    assert stage.account.counted() == [1, 0, 0]
    assert "the cluster lost its lock table" in stage.account.check(1)


def test_a_remote_program_that_leaves_a_node_without_a_lease_has_lost_its_lock(stage):
    holder, held = stage.holder(keep=False)
    stage.crash(2, 3)
    stage.cluster.advance(2 * LEASE_S)
    assert held.suspended
    holder.reset(goes_to=None)
    stage.until(lambda: stage.account.logged(1))
    assert stage.account.logged(1) == [("no_lease", 1, ["r"])]


def close_by_node(stage, client):
    stage.cluster[1].interrupted(client.end.number, "slow")
    stage.cluster[1].close_session(client.end.number)
    Raw(stage, 2).lock(name=b"other")


def stall_with_rival(stage, client):
    stage.cluster[1].pause()
    Raw(stage, 2).lock(name=b"other")
    stage.cluster[1].resume()


def stop_unanswered(stage, client):
    stage.stop(1)


@pytest.mark.parametrize("end", [close_by_node, stall_with_rival, stop_unanswered])
def test_the_log_says_which_of_the_locks_can_still_be_resumed(end):
    stage = stable_stage()
    account, client = Account(stage.locks.lockers), Raw(stage, 1)
    fence = client.hold()
    client.lock(2, b"other")
    if end is stall_with_rival:
        client.ticket(2, 2)
    end(stage, client)
    stage.cluster.advance(KEEP_S + 6 * LEASE_S)
    assert [(line["count"], line.get("suspended")) for line in account.lines(1)] == [(2, ["r"])]
    assert Raw(stage, 2).resume()["fence"] == fence
