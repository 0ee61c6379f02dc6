"""A release that a fault has swallowed is repeated after a RESUME. That must close no cycle of waits (M29)."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress

import pytest

import dlm
from dlm.client.session.keeping.moves import Moves
from dlm.client.session.keeping.verdicts import Verdicts
from tests.dlm.client.session.keeping.faults import Steps
from tests.dlm.keeping import KEEP_S, LEASE_S, KeepStage
from tests.lab.locks.programs.calls import RandomCalls
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.lab.mutant import FIRST
from tests.mutation import fails_with, named, reverted
from tests.waiting import until
from vsync.testing.evs_views import Violation


def cut_off(stage):
    """Node 1 loses the others while a task there waits for one lease, and is then evicted."""
    stage.cluster.advance(LEASE_S / 2)
    stage.cluster.partition({1}, {2, 3})
    stage.cluster.advance(2 * LEASE_S)


def release_and_request(stage, request, remote=True):
    """A task at node 1 holds ``r``. It releases it after that node was cut off, and makes its next request."""
    program = stage.program(1, remote)
    program.roams = False

    async def work():
        held = await program.client.acquire("r", keep=True)
        await program.process.wait(lambda: False, LEASE_S)
        await held.release()
        return await request(program.client)

    call = stage.begin(program, work)
    cut_off(stage)
    return call


REQUESTS = {
    "lock": lambda client: client.acquire("r"),
    "multi-lock": lambda client: client.acquire_all("q", "r"),
}


@pytest.mark.parametrize(("kind", "remote"), [("lock", True), ("lock", False), ("multi-lock", True)])
def test_a_task_that_holds_nothing_gets_no_deadlock_after_an_outage(kind, remote):
    stage = KeepStage(stable=True)
    call = release_and_request(stage, REQUESTS[kind], remote)
    stage.cluster.heal()
    result = stage.result(call)
    assert not isinstance(result, dlm.DLMError)
    assert result.valid


def in_thread(locks, cut):
    with closing(locks):
        with suppress(dlm.LockLost), locks.lock("r", keep=True):
            cut()
        with locks.lock("r") as held:
            return held.fence


async def in_task(locks, cut):
    try:
        with suppress(dlm.LockLost):
            async with locks.lock("r", keep=True):
                cut()
        async with locks.lock("r") as held:
            return held.fence
    finally:
        await locks.close()


@pytest.mark.parametrize("kind", [dlm.Client, dlm.AsyncClient])
def test_neither_a_real_thread_nor_a_real_task_gets_that_deadlock(dlm_cluster, kind):
    def cut():
        dlm_cluster.partition("a")
        dlm_cluster.advance(0.5)  # the token is lost, but the lease lasts
        cuts.append((locks._connection.session, dlm_cluster.now))

    def work():
        return in_thread(locks, cut) if kind is dlm.Client else asyncio.run(in_task(locks, cut))

    locks, cuts = kind(dlm_cluster.url("a")), []
    with ThreadPoolExecutor(1) as pool:
        call = pool.submit(work)
        ((session, cut_at),) = until(lambda: cuts, "the partition")
        # On a slow machine the eviction comes first, and then the library delays the request.
        until(lambda: 0 in [each.fence for each in session.records()] or dlm_cluster.now > cut_at + 2)
        dlm_cluster.settle()
        dlm_cluster.heal()
        dlm_cluster.settle()
        assert call.result()


@fails_with(named(MUTANTS, "late: a released lock deadlocks the next request"), raises=Violation)
def test_the_simulator_counts_a_false_deadlock():
    async def request(client):
        (program,) = stage.programs.running
        with RandomCalls(program)._requesting():
            return await client.acquire("r")

    stage = KeepStage(stable=True)
    call = release_and_request(stage, request)
    stage.cluster.heal()
    assert stage.result(call).valid


@fails_with(reverted(Verdicts.may_have_overtaken, FIRST, "return False"))
def test_a_request_that_the_keeper_misses_is_repeated(monkeypatch):
    """Another thread may send it just after the keeper has looked."""
    monkeypatch.setattr(Moves, "_recall_requests", lambda *_: None)
    stage = KeepStage(stable=True)
    call = release_and_request(stage, REQUESTS["lock"])
    stage.cluster.heal()
    assert isinstance(stage.result(call), dlm.AsyncHeld)


@fails_with(reverted(Moves._recall_requests, FIRST, "return"))
def test_a_released_lock_makes_no_other_program_the_victim_of_a_deadlock():
    """The rival holds ``q`` and wants ``r``. The task has released ``r`` and wants ``q``, which is no cycle."""
    stage = KeepStage(keep_s=2 * KEEP_S, stable=True)
    rival = stage.program(3)
    step = Steps(stage, rival)
    q = step(lambda: rival.client.acquire("q"))
    call = release_and_request(stage, lambda client: client.acquire("q"), remote=False)
    call.program.stop(round(3 * LEASE_S * 1e6))  # so the rival's request is the later one
    stage.cluster.heal()
    stage.until(lambda: stage.locks.lockers[3].table.waits.queued)
    assert stage.parked()
    assert isinstance(step(lambda: rival.client.acquire("r")), dlm.AsyncHeld)
    step(q.release)
    assert stage.result(call).valid


def test_a_real_deadlock_is_still_reported_after_an_outage():
    async def lock_twice(client):
        async with client.lock("r"):
            return await client.acquire("r")

    stage = KeepStage(stable=True)
    call = release_and_request(stage, lock_twice)
    stage.cluster.heal()
    assert isinstance(stage.result(call), dlm.Deadlock)


@pytest.mark.parametrize("is_cut_off", [True, False], ids=["before the move", "between two moves"])
def test_a_conversion_does_not_meet_the_lock_that_its_caller_has_released(is_cut_off):
    """The task has ``r`` twice in PR. The lock that it converts is resumed before the one that it has released."""
    stage = KeepStage(stable=True)
    program = stage.program(1, remote=True)
    program.roams, program.client._connection.keeper.moves.batches.size = False, 1

    async def work():
        first, second = [await program.client.acquire("r", "PR", keep=True) for _ in range(2)]
        kept = first._record.kept
        await program.process.wait(lambda: False, LEASE_S)
        await second.release()
        if not is_cut_off:
            await program.process.wait(lambda: kept.resumed, None, first._record.observe())
        await first.convert("EX")
        return first.mode

    call = stage.begin(program, work)
    cut_off(stage)
    stage.cluster.heal()
    assert stage.result(call) is dlm.Mode.EX


def test_a_party_still_waits_at_the_end_of_its_barrier_when_a_release_moves():
    """The keeper cancels the request with which it waits for the other party."""
    stage = KeepStage(stable=True)
    program, other = stage.program(1), stage.program(3)
    program.roams = False

    async def work():
        async with program.client.barrier("b", 2), program.client.lock("r", keep=True):
            await program.process.wait(lambda: False, LEASE_S)

    async def stay():
        async with other.client.barrier("b", 2):
            await other.process.wait(lambda: False, 2 * KEEP_S)

    call, staying = stage.begin(program, work), stage.begin(other, stay)
    cut_off(stage)
    stage.cluster.heal()
    assert stage.result(call) is None
    assert stage.result(staying) is None
