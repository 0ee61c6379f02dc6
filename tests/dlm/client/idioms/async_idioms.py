"""The idioms of the manual for asyncio. Each has its own client and its own event loop."""

import asyncio
import contextlib

import dlm
from tests.dlm.client.idioms.run import PERIOD_S, Kind, idiom


async def work(run, held):
    """Only a cancellation interrupts it."""
    async for seconds in run.async_steps(held):
        await asyncio.sleep(seconds)


async def work_until_lost(run, held):
    async for seconds in run.async_steps(held):
        if await held.lost.wait(seconds):
            return


@idiom(Kind.STOPS)
async def async_block_is_cancelled(run):
    async with run.locks.lock(run.name, cancel_on_lost=True) as held:
        await work(run, held)


@idiom(Kind.STOPS)
async def async_permit_is_cancelled(run):
    async with run.locks.semaphore(run.name, 1, cancel_on_lost=True) as permit:
        await work(run, permit)


@idiom(Kind.STOPS)
async def async_block_checks(run):
    async with run.locks.lock(run.name) as held:
        async for _ in run.async_steps(held):
            held.check()


@idiom(Kind.STOPS)
async def async_block_stops(run):
    async with run.locks.lock(run.name) as held:
        await work_until_lost(run, held)
        await run.async_rest()


@idiom(Kind.STOPS)
async def async_job_stops(run):
    async def job(held):
        await work_until_lost(run, held)
        await run.async_rest()

    await run.locks.once_per(run.name, PERIOD_S, job)


@idiom(Kind.FORGETS)
async def async_stored_is_cancelled(run):
    held = await run.locks.acquire(run.name)
    async with held.cancel_on_lost():
        await work(run, held)
    await held.release()


@idiom(Kind.FORGETS)
async def async_stored_waits_for_loss(run):
    await work_until_lost(run, held := await run.locks.acquire(run.name))
    if run.is_finished:
        await held.release()


@idiom(Kind.RETRIES, is_covered=False)
async def async_term_is_cancelled(run):
    async for term in run.locks.election(run.name):
        with contextlib.suppress(dlm.LockLost):
            async with term.cancel_on_lost():
                await work(run, term)
            break
        await run.async_rest()


@idiom(Kind.RETRIES, is_covered=False)
async def async_term_until_ending(run):
    election = run.locks.election(run.name)
    async for term in election:
        async for seconds in run.async_steps(term):
            if await term.ending.wait(seconds):
                break
        else:
            election.stop()
        await run.async_rest()


@idiom(Kind.WAITS)
async def async_block_waits(run):
    async with run.locks.lock(run.name) as held:
        async for _ in run.async_steps(held):
            await held.wait_valid()


@idiom(Kind.WAITS)
async def async_block_waits_in_task(run):
    async with run.locks.lock(run.name) as held:
        async for _ in run.async_steps(held):
            if not held.valid:
                await asyncio.create_task(held.wait_valid())  # as ``wait_for`` does in Python 3.11
