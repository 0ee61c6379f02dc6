"""A call costs the same, however many locks other tasks hold, release, have lost or wait for."""

import asyncio

import pytest

from dlm.client.session import any_handle
from dlm.client.session.core.kept import Kept
from dlm.client.session.core.lock_record import Record
from tests.dlm.client.loop_fake import opened
from tests.dlm.keeping import KeepStage
from tests.in_loop import in_loop, turns
from tests.mutation import fails_with, reverted
from vsync.flows.deadline import Deadline

LOCKS = 40


def count_calls(monkeypatch, kind, name):
    calls, method = [], getattr(kind, name)
    monkeypatch.setattr(kind, name, lambda *args: calls.append(None) or method(*args))
    return calls


def test_a_request_does_not_check_the_releases_that_are_under_way(monkeypatch):
    stage = KeepStage(nodes=3)
    program = stage.program(1, remote=True)
    client = program.client

    async def hold():
        return [await client.acquire(f"r{number}", keep=True) for number in range(LOCKS)]

    async def change(held):
        held._abandon()
        await client.acquire(held.name + b"/next")

    handles = stage.call(program, hold)
    checks = count_calls(monkeypatch, Kept, "is_release_delayed")
    for call in [stage.begin(program, lambda held=held: change(held)) for held in handles]:
        assert stage.result(call) is None
    assert len(checks) <= 2 * LOCKS


async def lose_in_blocks(channel, locks):
    """Let tasks lose their locks inside their blocks. Return the tasks and the handles."""
    handles = []

    async def work(number):
        async with locks.lock(f"r{number}") as held:
            handles.append(held)
            await asyncio.Event().wait()

    tasks = [asyncio.create_task(work(number)) for number in range(LOCKS)]
    await turns()
    channel.end("the daemon has died")
    locks._connection.former.add(locks._latest_session)
    return tasks, handles


@in_loop
async def test_a_request_does_not_check_the_lost_locks_of_other_tasks(monkeypatch):
    async with opened() as (channel, locks):
        tasks, handles = await lose_in_blocks(channel, locks)
        checks = count_calls(monkeypatch, Record, "belongs_to")
        for held in handles:
            assert locks._connection.untold(*held._record.holder) == [held._record]
        assert len(checks) <= LOCKS

        who = locks._latest_session.identity(None)
        assert not locks._connection.untold(*who)
        handles[0]._begin_block()
        assert locks._connection.untold(*who) == [handles[0]._record]
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


@in_loop
async def test_many_callers_of_wait_valid_share_one_rate_of_polls():
    async with opened() as (channel, locks):
        held = await locks.acquire("r")
        channel.now = channel.page[1]
        assert held._poll_s() == any_handle.POLL_S
        waiters = [asyncio.create_task(held.wait_valid()) for _ in range(200)]
        await turns()
        assert len(waiters) / held._poll_s() == pytest.approx(50 / any_handle.POLL_S)
        channel.page = (channel.page[0], channel.now + 1_000_000)
        assert all(await asyncio.gather(*waiters))
        assert held._poll_s() == any_handle.POLL_S


@fails_with(reverted(Kept.check, "or now, object()", "or now, self.keeper.unrest"))
def test_a_request_waits_for_a_lock_that_leaves_a_session_which_goes_on():
    stage = KeepStage()
    program, held = stage.holder()
    session, verdicts = program.client._latest_session, program.client._connection.keeper.verdicts

    stage.call(program, lambda: verdicts.wait(session, Deadline(1), b"r", False))
    session._on_push("lost", {"h": held._serial, "reason": "evicted"})
    held._abandon()
    program.cut_off()
    request = stage.begin(program, lambda: verdicts.wait(session, Deadline(1), b"r", False))
    stage.cluster.advance(0.001)
    assert not request.ended()
