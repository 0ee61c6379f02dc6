"""The node keeps the lock of a remote program that stalls right after the grant, and of no other program."""

import sys
from dataclasses import replace

import pytest

import dlm
from dlm.node.restarts.stalled_holders import STALL
from dlm.protocol.keep_secrets import SECRET_BYTES
from tests.dlm.bus import CLIENT, LEASE, Bus
from tests.dlm.keeping import FOREVER, KEEP_S, LEASE_S, KeepStage


def stall(stage, program, seconds):
    program.stop(int(seconds * 1e6))
    stage.cluster.advance(seconds + LEASE_S / 10)


@pytest.mark.parametrize("seconds", [1.5 * LEASE_S, KEEP_S - LEASE_S])
def test_a_stall_right_after_the_grant_costs_no_lock(seconds):
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    assert not held.kept
    holder.stop(int(seconds * 1e6))
    waiter = stage.waiter()
    stage.cluster.advance(seconds - LEASE_S / 2)
    assert stage.kept()
    stage.cluster.advance(LEASE_S / 2)
    stage.outlives(held, waiter, at=1)


def test_a_node_whose_queue_of_messages_is_always_long_still_keeps_the_lock(monkeypatch):
    monkeypatch.setattr("dlm.node.restarts.stalled_holders.WINDOW", 1)
    monkeypatch.setattr("dlm.table.copies.outbox.Outbox.__len__", lambda outbox: len(outbox._entries) + 1)
    stage = KeepStage()
    holder, _ = stage.holder(keep=None)
    stall(stage, holder, LEASE_S)
    assert stage.kept()


def test_a_stall_beyond_the_keep_time_ends_the_lock():
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    holder.stop(int(2 * KEEP_S * 1e6))
    stage.takes_over(stage.waiter(), held)
    stage.cluster.advance(KEEP_S)
    assert not held.valid


def test_the_lock_of_a_stalled_program_survives_a_graceful_stop():
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    holder.goes_to = 2
    stage.cluster[1].leave()
    stall(stage, holder, 3 * LEASE_S)
    stage.outlives(held, stage.waiter(), at=2)


def test_a_brief_lock_is_never_kept():
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    stage.call(holder, lambda: held.release(wait=True))
    assert not stage.locks.lockers[1].stalled.grants
    stage.cluster.advance(LEASE_S)
    assert stage.locks.lockers[1].replies.confirmations.keeps == 0


@pytest.mark.parametrize("names", [["r"], ["r", "s"]])
def test_keep_false_is_respected(names):
    stage = KeepStage()
    holder = stage.program(1, remote=True)
    lock = holder.client.all(*names, keep=False) if names[1:] else holder.client.lock("r", keep=False)
    assert stage.call(holder, lock.acquire).valid
    stall(stage, holder, LEASE_S)
    assert not stage.kept()


def test_the_brief_lock_of_a_killed_program_is_not_kept():
    stage = KeepStage()
    holder, _ = stage.holder(keep=None)
    holder.kill()
    stage.until(stage.waiter().ended, 2 * LEASE_S)


def test_a_grant_to_a_waiter_on_a_dead_host_is_not_kept():
    stage = KeepStage()
    first, held = stage.holder(remote=False, keep=False, node=2)
    dead = stage.program(1, remote=True)
    stage.begin(dead, lambda: dead.client.acquire("r"))
    stage.cluster.advance(LEASE_S / 4)
    dead.stop(FOREVER)
    stage.cluster.advance(LEASE_S / 2)
    stage.call(first, held.release)
    stage.until(stage.waiter().ended, 2 * LEASE_S)


def test_the_lock_of_a_program_that_is_slow_to_exit_is_not_kept():
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    holder.client._connection.keeper.at_exit()
    stage.cluster.advance(LEASE_S)
    assert (held.valid, stage.locks.lockers[1].replies.confirmations.keeps) == (True, 0)


def test_a_client_may_ask_while_the_keep_of_its_node_is_in_flight():
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    let_go = stage.delay_messages(1)
    stall(stage, holder, LEASE_S / 2)
    stage.cluster.advance(LEASE_S / 2)
    let_go()
    stage.until(lambda: held.kept)
    assert stage.locks.lockers[1].replies.confirmations.keeps == 1
    holder.reset(goes_to=2)
    stage.outlives(held, stage.waiter(), at=2)


@pytest.mark.parametrize("releases", [True, False])
def test_closing_a_client_frees_a_lock_that_is_between_two_sessions(releases):
    stage = KeepStage()
    holder, held = stage.holder()
    waiter = stage.waiter()

    async def finish():
        holder.reset(goes_to=2)
        if releases:
            await held.release()
        await holder.client.close()

    assert stage.call(holder, finish) is None
    stage.until(waiter.ended, LEASE_S)


@pytest.mark.parametrize("kept_by", ["client", "node", "move"])
def test_a_lock_that_was_kept_by_default_can_become_persistent(kept_by):
    stage = KeepStage()
    holder, held = stage.holder(keep=None)
    if kept_by == "node":
        holder.stop(int(LEASE_S / 2 * 1e6))
    stage.until(stage.kept if kept_by == "node" else lambda: held.kept)
    if kept_by == "move":
        holder.reset(goes_to=2)
    assert stage.call(holder, lambda: held.convert("PR", flags=dlm.Flag.PERSISTENT)) is None
    stage.cluster.advance(LEASE_S)
    assert (held.valid, held.kept, stage.kept()) == (True, False, [])
    stage.call(holder, holder.client.close)
    observer = stage.program(3)
    stage.cluster.advance(LEASE_S)
    assert [
        each.orphan for each in stage.call(observer, lambda: observer.client.show("r", fresh=True)).holders
    ] == [True]


@pytest.mark.parametrize(("value", "flags"), [("7", dlm.Flag(0)), (None, dlm.Flag.EXPEDITE)])
def test_an_invalid_conversion_with_persistent_leaves_the_lock_kept(value, flags):
    stage = KeepStage()
    holder, held = stage.holder(mode="PR", keep=None)
    stage.until(lambda: held.kept)
    error = stage.call(holder, lambda: held.convert("EX", value=value, flags=flags | dlm.Flag.PERSISTENT))
    assert isinstance(error, dlm.InvalidRequest)
    assert held.kept


def connect_remotely(bus):
    """Open session 9 at node 1, as a remote client with default settings does."""
    service = bus[1].service
    service.replica.keep.setting = 10 * LEASE
    service.open(9, replace(CLIENT, last_heard=lambda: bus.now), bus.now)
    bus.call(1, "auto_keep", 9, secret=bytes(SECRET_BYTES))
    assert service.stalled.seeds
    bus.run()


def test_a_remote_grant_lowers_the_stored_deadline():
    bus = Bus()
    connect_remotely(bus)
    assert bus[1].service.next_deadline() is None
    bus.lock(1, session=9)
    bus.run()
    assert bus[1].service.schedule.quiet_until == bus.now + STALL * LEASE


def calls_for_a_local_lock(bus, name):
    """Count the calls in the lock services, which are asked for their deadlines as by the event loop."""
    calls, before = [], sys.gettrace()
    bus[1].service.next_deadline()
    sys.settrace(lambda frame, *_: calls.append((frame.f_globals.get("__name__", ""), frame.f_code.co_name)))
    try:
        _, h = bus.lock(1, name)
        bus.run()
        bus.call(1, "unlock", h=h)
        bus.run()
    finally:
        sys.settrace(before)
    # The checker of the bus reads the lease of each holder.
    return sum(module.startswith(("dlm.node", "dlm.table.copies")) and name != "lease" for module, name in calls)


@pytest.mark.parametrize("holds", [False, True])
def test_a_remote_session_costs_a_local_lock_no_call(holds):
    bus = Bus()
    calls_for_a_local_lock(bus, b"the first unused name sets a deadline")
    alone = calls_for_a_local_lock(bus, b"a")
    connect_remotely(bus)
    if holds:
        bus.lock(1, session=9)
        bus.run()
    assert calls_for_a_local_lock(bus, b"b") == alone > 0
    assert len(bus[1].service.stalled.grants) == holds
