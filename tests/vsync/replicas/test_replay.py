"""``apply`` can tell the old writes of a start from new ones."""

import asyncio

import vsync
from tests.vsync.memory_nodes import WAIT
from tests.vsync.replicas.programs import member_of, stateless

EXPECTED = [(b"1", True), (b"2", True), (b"other", False), (b"own", False)]


def recorder(seen):
    return lambda data: seen.append((data, vsync.is_replay()))


def test_a_start_replays_the_old_writes_and_says_so(nodes, name):
    first, second = [], []
    with stateless(nodes[1], name, apply=recorder(first)) as writer:
        writer.write(b"1", WAIT)
        writer.write(b"2", WAIT)
        with stateless(nodes[2], name, apply=recorder(second)) as started:
            started.sync(WAIT)
            writer.write(b"other", WAIT)
            started.write(b"own", WAIT)
    assert second == EXPECTED
    assert not any(is_replay for _, is_replay in first)
    assert not vsync.is_replay()


def test_the_start_of_an_async_replica_does_too(nodes, name):
    async def main():
        async with stateless(nodes[2], name, vsync.AsyncReplica, recorder(seen)) as started:
            await started.sync(WAIT)
            await asyncio.to_thread(writer.write, b"other", WAIT)
            await started.write(b"own", WAIT)

    seen = []
    with stateless(nodes[1], name) as writer:
        writer.write(b"1", WAIT)
        writer.write(b"2", WAIT)
        asyncio.run(main())
    assert seen == EXPECTED


def test_a_replica_that_a_replayed_write_opens_has_new_writes(nodes, name):
    """A task inherits the context of the ``apply`` that has created it."""

    async def open_another():
        async with stateless(nodes[2], f"{name}2", vsync.AsyncReplica, recorder(seen)) as another:
            await another.write(b"new", WAIT)

    async def main():
        def apply(_):
            tasks.append(asyncio.create_task(open_another()))

        async with stateless(nodes[2], name, vsync.AsyncReplica, apply) as started:
            await started.sync(WAIT)
            await tasks[0]

    seen, tasks = [], []
    with stateless(nodes[1], name) as writer:
        writer.write(b"1", WAIT)
    asyncio.run(main())
    assert seen == [(b"new", False)]


def test_only_an_open_replica_remembers_the_writers(nodes, name):
    """A closed member is freed only by the garbage collector, so a program that opens often would keep growing."""
    with vsync.ReplicatedDict(nodes[1], name) as shared, stateless(nodes[1], f"{name}/own") as replica:
        shared["k"] = replica.write(b"a")
        assert [len(member_of(each).applier.old._serials) for each in (shared, replica)] == [0, 1]
    assert not member_of(replica).applier.old._serials
