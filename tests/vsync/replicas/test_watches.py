"""``watch``."""

import asyncio
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import vsync
from tests.timers import timers
from tests.vsync.memory_nodes import WAIT
from tests.waiting import until
from vsync import MISSING, ReplicatedDict
from vsync.cli import run
from vsync.replicas import watches
from vsync.transport.in_memory import MemoryHub


def waiting(watch):
    until(lambda: watch._subscription.changed.listeners, "the reader", WAIT)


def test_a_watch_yields_all_entries_and_then_each_write_whole(nodes, name):
    with ReplicatedDict(nodes[1], name) as writer, ReplicatedDict(nodes[2], name) as reader:
        writer.update({"db/a": 1, "db": 2, b"db/": 3, 4: 4})
        texts, everything, empty = reader.watch(prefix="db/"), reader.watch(), reader.watch(b"db/x")
        assert (next(texts), len(next(everything)), next(empty)) == ({"db/a": 1}, 4, {})
        writer.update({"db/a": 1, "db": 5})
        writer.commit({"db/a": MISSING, "db/b": None, "db/": [1], "db/c": MISSING})
        assert next(texts) == {"db/a": MISSING, "db/b": None, "db/": [1]}
        writer["db/x/1"] = 1
        assert next(texts) == {"db/x/1": 1}
        writer.clear("db/x/")
        assert next(texts) == {"db/x/1": MISSING}
        writer.clear()
        assert next(texts) == {"db/b": MISSING, "db/": MISSING}
        assert next(everything) == dict.fromkeys(["db/a", "db", b"db/", 4], MISSING)


def test_a_slow_reader_gets_the_net_changes_in_bounded_memory(nodes, name):
    with ReplicatedDict(nodes[1], name) as shared, shared.watch() as watch:
        shared.update(kept=0, gone=0, same=0)
        next(watch)
        for number in range(1000):
            shared.submit(number, "task")
            shared.submit(number, MISSING)
            shared.submit("kept", number)
        shared.update(gone=MISSING, same=1)
        shared["same"] = 0
        (batch,) = watch._subscription.waiting
        assert len(batch.new) == len(batch.known) == 2
        assert next(watch) == {"kept": 999, "gone": MISSING}


def test_the_batches_add_up_to_states_that_existed(nodes, name):
    def read(watch):
        seen = {}
        while "end" not in seen:
            seen = {key: value for key, value in (seen | next(watch)).items() if value is not MISSING}
            assert sum(seen.values()) == 100
        return seen

    with ReplicatedDict(nodes[1], name) as shared, ThreadPoolExecutor() as pool:
        shared[0] = 100
        readers = [pool.submit(read, shared.watch()) for _ in range(3)]
        for number in range(60):
            shared.update({number: MISSING, number + 1: 100 - number, "rest": number})
        shared["end"] = 0
        assert [each.result(WAIT) for each in readers] == [shared.copy()] * 3


@pytest.mark.parametrize("how", ["watch", "dictionary", "client"])
def test_another_thread_ends_the_loop(nodes, name, how):
    with vsync.connect(nodes[1]) as client, ReplicatedDict(client, name) as shared, ThreadPoolExecutor() as pool:
        next(watch := shared.watch())
        rest = pool.submit(list, watch)
        waiting(watch)
        {"watch": watch, "dictionary": shared, "client": client}[how].close()
        assert rest.result(WAIT) == list(watch) == []


def test_an_interrupt_during_the_unpacking_loses_no_batch(nodes, name, monkeypatch):
    def interrupt(_):
        raise KeyboardInterrupt

    with ReplicatedDict(nodes[1], name) as shared, shared.watch() as watch:
        next(watch)
        shared["a"] = 1
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
            patch.setattr(watches, "unpack_all", interrupt)
            next(watch)
        shared["b"] = 2
        assert next(watch) == {"a": 1}
        assert next(watch) == {"b": 2}


def test_a_dropped_watch_collects_nothing(nodes, name):
    with ReplicatedDict(nodes[1], name) as shared:
        for prefix in "a", "a", "bb", None:
            for _ in shared.watch(prefix):
                break
        shared["a"] = 1
        subscriptions = shared._entries.subscriptions
        assert not any(vars(subscriptions).values())


def test_a_deletion_raises_after_the_last_changes(nodes, name):
    with ReplicatedDict(nodes[1], name) as shared:
        next(watch := shared.watch())
        shared["k"] = 1
        vsync.delete_state(nodes[2], name)
        assert next(watch) == {"k": 1}
        with pytest.raises(vsync.NotMember, match="has been deleted"):
            next(watch)


def test_with_asyncio_a_timeout_loses_nothing_and_a_thread_can_close_it(nodes, name):
    async def main():
        async with vsync.AsyncReplicatedDict(nodes[1], name) as shared, shared.watch("k") as watch:
            for number in range(3):
                await shared.set("k", number)
                assert await anext(watch) == {"k": number}
                with pytest.raises(TimeoutError):
                    await asyncio.wait_for(anext(watch), 0.001)
            closing = asyncio.create_task(asyncio.to_thread(lambda: (waiting(watch), watch.close())))
            assert [each async for each in watch] == []
            await closing

    asyncio.run(main())


def test_it_outlasts_a_restart_raises_for_a_loss_and_then_reports_the_differences(monkeypatch):
    def start():
        config = vsync.ClusterConfig("test", 1, (vsync.Peer(1, "n1", ("127.0.0.1:1",)),), timers(keep=0))
        options = {"services": [], "socket": socket, "state_dir": Path(folder, "state")}
        return vsync.Node(config=config, transport=MemoryHub().transport(1), **options)

    with tempfile.TemporaryDirectory(prefix="vsync-") as folder, ThreadPoolExecutor() as pool:
        monkeypatch.chdir(folder)
        socket, export = f"{folder}/socket", f"{folder}/export"
        with start() as node:
            shared = ReplicatedDict(client := vsync.connect(socket), "shop")
            shared.update(a=1, b=1)
            assert run(["states", "export", "shop", export, "--url", socket]) == 0
            watch = shared.watch()
            assert next(watch) == {"a": 1, "b": 1}
            batch = pool.submit(next, watch)
        with client:
            with start() as node, ReplicatedDict(node, "shop") as writer:
                writer.update(b=2, c=2)
                assert batch.result(WAIT) == {"b": 2, "c": 2}
                batch = pool.submit(next, watch)
            Path(folder, "state/states.db").unlink()
            with start():
                assert isinstance(batch.exception(WAIT), vsync.StateLost)
                with pytest.raises(vsync.StateLost):
                    next(watch)
                shared.resume()
                assert run(["states", "import", export, "--replace", "--url", socket]) == 0
                assert next(watch) == {"b": 1, "c": MISSING}
