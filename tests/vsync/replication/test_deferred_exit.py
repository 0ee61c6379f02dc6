"""A SIGTERM handler calls ``sys.exit()`` while an asyncio replica is at work."""

import asyncio
import signal
import sys

import pytest

from tests.lab.ring.mutants import FIRST
from tests.mutation import fails_with, reverted
from tests.vsync.memory_nodes import WAIT, Nodes
from vsync import AsyncReplicatedDict, ReplicatedDict
from vsync.replication.deferred_exit import defer_exit_on_sigterm


@pytest.fixture
def node(tmp_path):
    previous = signal.signal(signal.SIGTERM, lambda *_: sys.exit(7))
    try:
        with Nodes(tmp_path, 1) as nodes:
            yield nodes[1]
    finally:
        signal.signal(signal.SIGTERM, previous)


def terminate_in(node, method, signals=1):
    """Signal the old instance when a new one joins. Return whether that method continued, and the new state."""
    old, new, continued = AsyncReplicatedDict(node, "d"), [], []

    async def main():
        async with old:
            await old.set("k", 1, timeout=WAIT)
            owner = old._replica._calls if method == "step" else old._replica._calls.group

            def interrupted(*args):
                delattr(owner, method)
                for _ in range(signals):
                    signal.raise_signal(signal.SIGTERM)
                continued.append(True)
                return getattr(owner, method)(*args)

            setattr(owner, method, interrupted)
            new.append(ReplicatedDict(node, "d"))
            await asyncio.Event().wait()

    with pytest.raises(SystemExit, match="7"):
        asyncio.run(main())
    with new[0]:
        return bool(continued), bool(old.handed_over) and new[0].copy(timeout=WAIT)


@pytest.mark.parametrize("method", ["on_push", "step"])
@fails_with(reverted(defer_exit_on_sigterm, FIRST, "return"))
def test_the_state_is_handed_over(node, method):
    assert terminate_in(node, method) == (True, {"k": 1})


def test_a_second_signal_interrupts_the_replica(node):
    assert terminate_in(node, "step", signals=2) == (False, False)


def test_the_programs_own_code_is_interrupted_immediately(node):
    async def main():
        async with AsyncReplicatedDict(node, "d"):
            with pytest.raises(SystemExit):
                signal.raise_signal(signal.SIGTERM)

    asyncio.run(main())


def test_an_exit_is_not_deferred_to_a_loop_that_is_stopping(node):
    def on_change(*_):
        loop.stop()
        signal.raise_signal(signal.SIGTERM)

    shared, loop = AsyncReplicatedDict(node, "d", on_change=on_change), asyncio.new_event_loop()
    try:
        loop.run_until_complete(shared.open())
        with pytest.raises(SystemExit):
            loop.run_until_complete(shared.set("k", 1, timeout=WAIT))
    finally:
        loop.run_until_complete(
            asyncio.gather(*asyncio.all_tasks(loop), loop.create_task(shared.close()), return_exceptions=True)
        )
        loop.close()
