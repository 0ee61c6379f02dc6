"""After a graceful restart, a default lock gives up its keep time, and must have a ticket throughout (M11)."""

from __future__ import annotations

from dlm.node.locks.kept_locks import KeptLocks
from dlm.table.grants import kept_locks
from dlm.table.messages import Kind, decode
from dlm.table.table import Table
from tests.dlm.keeping import KEEP_S, LEASE_S
from tests.dlm.raw_sessions import Raw, secret, stable_stage
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.lab.mutant import FIRST
from tests.mutation import fails_with, named, reverted

KEEP_MS = round(KEEP_S * 1000)


def keep_times(stage):
    return [lock.kept.keep_ms for lock in stage.kept()]


def kept_client(stage):
    client = Raw(stage, 1)
    client.lock()
    client.call("keep", h=1, secret=secret(1))
    assert keep_times(stage) == [KEEP_MS]
    return client


def record_keeps(stage, monkeypatch):
    """Return a list that gets, for each KEEP at node 3, whether it has replaced the time."""
    found, keep, table = [], kept_locks.keep, stage.locks.lockers[3].table

    def recorded(resource, op, allowed, replaces, out):
        if resource.context is table.context:
            found.append(replaces)
        keep(resource, op, allowed, replaces, out)

    monkeypatch.setattr(kept_locks, "keep", recorded)
    return found


def send_nothing_after_a_keep(stage, node):
    """Return a list that gets the one KEEP which the node still sends."""
    host, sent = stage.locks.lockers[node].host, []
    submit = host.submit

    def until_keep(payload, *args, **more):
        if not sent:
            submit(payload, *args, **more)
            if payload[0] == stage.locks.lockers[node].tag and decode(payload).kind == Kind.KEEP:
                sent.append(payload)

    host.submit = until_keep
    return sent


@fails_with(named(MUTANTS, "late: taking a keep time away is two steps"))
def test_a_crash_right_after_a_restart_costs_no_lock_without_a_rival():
    stage = stable_stage()
    _, held = stage.holder(remote=False, keep=None)
    stage.stop(1)
    stage.cluster.restart(1)
    sent = send_nothing_after_a_keep(stage, 1)
    stage.until(lambda: sent and keep_times(stage) != [KEEP_MS])
    stage.crash(1)
    stage.cluster.advance(2 * LEASE_S)
    stage.start(1)
    stage.until(lambda: held.valid or held._lost_reason not in (None, "lease"))
    assert held.valid


def test_it_takes_one_message(monkeypatch):
    stage = stable_stage()
    client = kept_client(stage)
    found = record_keeps(stage, monkeypatch)
    assert client.ticket(number=2)["keep_us"] == 0
    assert (keep_times(stage), found) == ([0], [True])


@fails_with(
    reverted(Table._run, "op.mode == kept_locks.REPLACE and is_in_view", "op.mode == kept_locks.REPLACE"),
    reverted(KeptLocks.repeat_void, FIRST, "return False"),
)
def test_the_flag_is_void_in_a_later_view_and_the_node_tries_again(monkeypatch):
    stage = stable_stage()
    client = kept_client(stage)
    found, host = record_keeps(stage, monkeypatch), stage.locks.lockers[1].host
    stage.crash(2)
    stage.cluster.advance(2 * LEASE_S)
    host.submit = lambda *args, **more: None  # the outbox sends it again after each view
    rid = client.send("keep", h=1, secret=secret(2), ticket_only=True)
    stage.cluster.advance(LEASE_S / 4)
    del host.submit
    stage.start(2)
    assert client.result(rid)["keep_us"] == 0
    assert (keep_times(stage), found) == ([0], [False, True])
    assert Raw(stage, 3).resume(2)["ticket_only"]
