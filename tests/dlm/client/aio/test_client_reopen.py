"""An ``AsyncClient`` that is opened more than once."""

from __future__ import annotations

import asyncio
from itertools import pairwise

import dlm
from tests.dlm.client.loop_fake import LoopFake
from tests.in_loop import in_loop, soon, turns


class Node:
    """Gives scripted channels, while ``answers`` is set."""

    def __init__(self) -> None:
        self.channels: list[LoopFake] = []
        self.answers = asyncio.Event()
        self.answers.set()

    async def _async_channel(self, name: str = "") -> LoopFake:
        await self.answers.wait()
        self.channels.append(channel := LoopFake())
        channel.page = (1, 1 << 62)
        return channel


@in_loop
async def test_an_opening_that_was_given_up_leaves_no_second_session() -> None:
    locks = dlm.AsyncClient(node := Node())
    node.answers.clear()

    async def work() -> None:
        async with locks, locks.lock("x"):
            pass

    first = asyncio.create_task(work())
    await turns()
    first.cancel()
    await turns()
    second = asyncio.create_task(work())
    await turns()
    node.answers.set()
    await second
    await locks.close()
    assert [channel.closed for channel in node.channels] == [True]


@in_loop
async def test_a_task_that_leaves_the_client_does_not_end_the_locks_of_another() -> None:
    locks = dlm.AsyncClient(Node())

    async def visit() -> None:
        async with locks:
            pass

    async with locks, locks.lock("x") as held:
        await asyncio.create_task(visit())
        assert held.valid
    assert not locks.closed
    await locks.close()


@in_loop
async def test_a_state_is_reported_once_after_opening_again() -> None:
    locks, states = dlm.AsyncClient(Node()), list[str]()
    locks.on_state(lambda state, _: states.append(state))
    async with locks:
        watch = locks._watch
        await soon(lambda: states)
    await locks.close()
    async with locks:
        assert locks._watch is watch
    await locks.close()
    await soon(lambda: states[-1] == "closed")
    assert all(one != two for one, two in pairwise(states))
