"""During a conversion a handle claims no more than every possible result allows."""

import asyncio
from contextlib import nullcontext

import pytest

import dlm
from dlm import Flag, Lockspace, Mode, Outcome
from tests.lab.locks.swarm.mutants import MUTANTS
from tests.mutation import fails_with, named
from vsync.errors import RequestFailed

CASES = pytest.mark.parametrize(
    ("old", "flags", "certain"),
    [
        (Mode.PW, Flag(0), Mode.PW),
        (Mode.PW, Flag.ALTPR, Mode.PR),
        (Mode.PW, Flag.ALTCW, Mode.CW),
        (Mode.PW, Flag.ALTPR | Flag.ALTCW, Mode.CR),
        (Mode.PR, Flag.ALTCW, Mode.CR),
        (Mode.CW, Flag.ALTPR, Mode.CR),
        (Mode.PW, Flag.CONVDEADLK | Flag.ALTPR, Mode.NL),
    ],
)


@CASES
def test_a_converting_handle_has_the_mode_that_all_results_allow(channel, locks, in_thread, old, flags, certain):
    held = locks.acquire("x", old)
    channel.script["convert"] = lambda args: channel.PENDING
    converting = in_thread(lambda: held.convert(Mode.EX, flags=flags))
    channel.wait_sent("convert")
    assert held.mode is certain
    channel.answer(held._serial, channel.grant({"mode": Mode.EX}))
    converting.outcome()
    assert held.mode is Mode.EX


@CASES
def test_a_status_block_has_the_mode_that_all_results_allow(channel, locks, old, flags, certain):
    with Lockspace(locks) as space:
        lkid = space.lock_wait(old, "x").lkid
        channel.script["convert"] = lambda args: channel.PENDING
        lksb = space.convert(lkid, Mode.EX, flags)
        assert lksb.mode is certain
        channel.answer(lkid, RequestFailed("canceled", "withdrawn"))
        assert lksb.mode is old


@fails_with(named(MUTANTS, "a converting handle forgets its alternative mode"))
def test_a_forgotten_alternative_mode_is_noticed(channel, locks):
    test_a_status_block_has_the_mode_that_all_results_allow(channel, locks, Mode.PW, Flag.ALTPR, Mode.PR)


def test_a_task_does_not_claim_to_write_beside_a_reader(three):
    async def convert():
        async with dlm.AsyncClient(three.nodes["a"]) as locks:
            held = await locks.acquire("plan", Mode.PW, timeout=20)
            converting = asyncio.create_task(held.convert(Mode.EX, flags=Flag.ALTPR))
            await asyncio.sleep(0)
            with other.acquire("plan", Mode.PR, timeout=20):  # the event loop reads no reply meanwhile
                assert held.mode is Mode.PR
            await converting

    with dlm.Client(three.nodes["b"]) as other, other.acquire("plan", Mode.CR, timeout=20):
        asyncio.run(convert())


@pytest.mark.parametrize(
    ("flags", "answer"),
    [
        (Flag.ALTPR, {"mode": Mode.PR, "flags": Outcome.ALTMODE}),
        (Flag.CONVDEADLK, {"mode": Mode.EX, "flags": Outcome.DEMOTED}),
        (Flag.CONVDEADLK, RequestFailed("timeout", "not granted", {"flags": Outcome.DEMOTED})),
    ],
)
def test_a_lock_that_the_cluster_lowered_forgets_its_unwritten_value(channel, locks, flags, answer):
    held = locks.acquire("x", Mode.PW)
    held.value = b"stale"
    refused = isinstance(answer, RequestFailed)
    channel.script["convert"] = lambda args: answer if refused else channel.grant(args) | answer
    with pytest.raises(dlm.LockTimeout) if refused else nullcontext():
        held.convert(Mode.EX, flags=flags)
    channel.script["convert"] = lambda args: channel.grant(args) | {"value": b"newer", "value_read": True}
    held.convert(Mode.NL if held.mode is Mode.PR else Mode.EX)
    held.convert(Mode.EX)
    held.release()
    assert not [args for verb, args in channel.sent if args.get("value") == b"stale"]


def test_an_unwritten_value_does_not_replace_that_of_a_later_writer(three):
    with dlm.Client(three.nodes["a"]) as one, dlm.Client(three.nodes["b"]) as two:
        other, held = two.acquire("note", Mode.CR, timeout=20), one.acquire("note", Mode.PW, timeout=20)
        held.value = b"stale"
        held.convert(Mode.EX, 20, flags=Flag.ALTPR)
        held.convert(Mode.NL, 20)
        other.convert(Mode.EX, 20)
        other.convert(Mode.NL, 20, value=b"newer")
        held.convert(Mode.EX, 20)
        held.release()
        other.convert(Mode.PR, 20)
        assert other.value.rstrip(b"\0") == b"newer"
