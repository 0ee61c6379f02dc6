"""Shards have one owner each, are spread evenly, and move only when they must."""

import asyncio
import threading
from collections import Counter
from contextlib import ExitStack

import pytest

import dlm
from dlm.node.locks import handles
from dlm.recipes import shards as recipe
from dlm.recipes.shards import share_of
from dlm.testing.clusters import MemoryCluster
from tests.dlm.recipes.watching import LONG_S, Watcher
from tests.waiting import until


class Worker:
    """``run`` in a thread. ``served`` has the number and the token of each call of ``serve``."""

    def __init__(self, locks, name, count, data, work=lambda shard: shard.ending.wait(), **options):
        self.shards, self.owned, self.served, self.error = locks.shards(name, count, **options), {}, [], None
        self._work, self._thread = work, threading.Thread(target=self._run, args=(data,), daemon=True)
        self._thread.start()

    def _run(self, data):
        try:
            self.shards.run(self._serve, data)
        except dlm.DLMError as error:
            self.error = error

    def _serve(self, shard):
        self.served.append((shard.number, shard.fence))
        self.owned[shard.number] = shard
        try:
            self._work(shard)
        finally:
            del self.owned[shard.number]

    def join(self):
        self._thread.join(LONG_S)
        assert not self._thread.is_alive()

    def stop(self):
        self.shards.stop()
        self.join()


@pytest.fixture
def nodes():
    with MemoryCluster(3) as started:
        yield started


@pytest.fixture
def start(name):
    with ExitStack() as stack:

        def started(locks, count, data=None, *work, **options):
            worker = Worker(locks, name, count, data, *work, **options)
            stack.callback(worker.stop)
            return worker

        yield started


def balanced(workers, count):
    def is_balanced():
        owned = [list(each.owned.copy()) for each in workers]
        sizes = list(map(len, owned))
        return (
            sorted(number for each in owned for number in each) == [*range(count)] and max(sizes) - min(sizes) <= 1
        )

    until(is_balanced, "the balance")


def calls(workers):
    return sum(len(each.served) for each in workers)


@pytest.mark.quick
def test_a_fourth_worker_moves_exactly_sixteen_of_64_shards_and_gives_them_back(nodes, start, name):
    workers = [start(nodes.connect(node), 64, node) for node in "abc"]
    balanced(workers, 64)
    before = calls(workers)
    fourth = start(nodes.connect("a"), 64, "d")
    balanced([*workers, fourth], 64)
    assert (calls(workers) - before, len(fourth.served)) == (0, 16)
    owners = nodes.connect("b").shards(name, 64).owners()
    assert Counter(owners.values()) == dict.fromkeys("abcd", 16)
    assert {number for number in owners if owners[number] == "d"} == fourth.owned.keys()
    fourth.stop()
    balanced(workers, 64)
    assert calls(workers) - before == 16


def test_no_share_rises_when_a_worker_comes_and_none_falls_when_one_goes():
    for count in range(1, 20):
        for size in range(2, 8):
            workers = [*map(str, range(size))]
            assert sum(share_of(each, workers, count) for each in workers) == count
            for gone in workers:
                rest = [each for each in workers if each != gone]
                assert all(share_of(each, rest, count) >= share_of(each, workers, count) for each in rest)


def test_a_rolling_restart_of_the_daemons_moves_nothing_and_owners_answers_meanwhile(nodes, start, name):
    workers = [start(nodes.connect(node), 6, node) for node in "abc"]
    balanced(workers, 6)
    owners, before = workers[0].shards.owners(), calls(workers)
    for node, other in ("ab", "bc", "ca"):
        nodes.stop(node)
        assert nodes.connect(other).shards(name, 6).owners() == owners
        nodes.restart(node)
        assert nodes.connect(node).shards(name, 6).owners() == owners
    assert calls(workers) == before
    assert all(shard.valid for each in workers for shard in each.owned.values())


def test_a_shard_moves_only_after_its_serve_has_ended(cluster, start, name):
    may_end = threading.Event()
    first = start(cluster.connect(), 2, 1, lambda shard: shard.ending.wait() and may_end.wait())
    balanced([first], 2)
    second = start(cluster.connect(), 2, 2)
    (moving,) = until(lambda: [shard for shard in first.owned.values() if shard.ending])
    until(lambda: cluster.connect().contenders(f"{name}/shards/permits"), "the successor waits")
    assert moving.valid
    assert not second.owned
    may_end.set()
    balanced([first, second], 2)
    assert second.owned[moving.number].fence > moving.fence
    assert not moving.valid


def test_a_worker_that_stops_serves_until_its_successors_wait(cluster, start, name, monkeypatch):
    monkeypatch.setattr(recipe, "HANDOVER_S", LONG_S)
    locks, waiting = cluster.connect(), []

    def work(shard):
        shard.ending.wait()
        waiting.append(len(locks.contenders(f"{name}/shards/permits")))

    second = start(cluster.connect(), 2)
    balanced([second], 2)
    first = start(cluster.connect(), 2, None, work)
    balanced([first, second], 2)
    first.stop()
    assert waiting == [1]


def test_it_does_not_wait_for_a_successor_that_never_asks(cluster, start, name):
    first = start(cluster.connect(), 1)
    balanced([first], 1)
    session = cluster.connect().open()._session
    asked = {"h": 1 << 30, "name": f"{name}/shards", "mode": 1, "label": '{"id":"x","data":0,"shards":1}'}
    until(session.request("lock", asked).done)
    first.stop()


def test_the_shards_of_a_dead_host_pass_on_and_return_with_it(nodes, start):
    workers = [start(nodes.connect(node), 6) for node in "abc"]
    balanced(workers, 6)
    nodes.advance(2)
    nodes.kill("a")
    balanced(workers[1:], 6)
    assert not workers[0].owned
    nodes.restart("a")
    balanced(workers, 6)


def test_after_an_outage_that_nobody_has_used_each_shard_stays_where_it_was(nodes, start):
    workers = [start(nodes.connect(node), 6) for node in "abc"]
    balanced(workers, 6)
    before = [{number: shard.fence for number, shard in each.owned.items()} for each in workers]
    nodes.partition("a", "b", "c")
    until(lambda: not any(each.owned for each in workers), "all have stopped their work")
    nodes.heal()
    balanced(workers, 6)
    assert [{number: shard.fence for number, shard in each.owned.items()} for each in workers] == before


@pytest.mark.parametrize("failure", [ZeroDivisionError, SystemExit, None])
def test_a_serve_that_fails_or_returns_is_logged_and_restarted(cluster, start, name, failure, caplog, monkeypatch):
    monkeypatch.setattr(recipe, "RESTART_S", 0.01)
    failures = [failure, failure]

    def work(shard):
        if not failures:
            shard.ending.wait()
        elif error := failures.pop():
            raise error

    worker = start(cluster.connect(), 1, None, work)
    until(lambda: len(worker.served) == 3)
    assert len(set(worker.served)) == 1, "it has kept the shard"
    assert caplog.text.count(f"shard 0 of '{name}', and is restarted") == 2


def test_a_broken_shard_is_named_and_taken_again(cluster, start, name):
    worker = start(cluster.connect(), 1)
    shard = until(lambda: worker.owned.get(0))
    cluster.connect().break_lock(f"{name}/shards/permits/0")
    until(lambda: len(worker.served) == 2)
    with pytest.raises(dlm.LockLost) as lost:
        shard.check()
    assert (lost.value.name, lost.value.reason) == (name.encode(), "broken")
    assert str(lost.value).startswith(f"shard 0 of '{name}'")


def test_a_worker_with_another_number_gets_an_error_and_moves_nothing(cluster, start, name):
    first = start(cluster.connect(), 4)
    balanced([first], 4)
    second = start(cluster.connect(), 8)
    second.join()
    assert (type(second.error), second.error.code) == (dlm.InvalidRequest, "mismatch")
    with pytest.raises(dlm.InvalidRequest):
        cluster.connect().shards(name, 8).owners()
    assert len(first.served) == len(first.owned) == 4
    first.stop()
    balanced([start(cluster.connect(), 8)], 8)


def test_workers_retry_if_a_cold_start_exceeds_the_locks_on_a_name(cluster, start, name, monkeypatch, caplog):
    monkeypatch.setattr(handles, "LOCKS_PER_NAME", 3)
    with cluster.connect().lock(f"{name}/shards/permits"):
        workers = [start(cluster.connect(), 16) for _ in range(2)]
        balanced(workers, 16)
    assert not caplog.records


def test_owners_can_be_watched_and_keep_their_data_while_they_stop(cluster, start, name):
    watcher, may_end = Watcher(cluster.connect().shards(name, 1).watch()), threading.Event()
    assert watcher.next() == {}
    first = start(cluster.connect(), 1, "first", lambda shard: shard.ending.wait() and may_end.wait())
    assert watcher.next() == {0: "first"}
    start(cluster.connect(), 1, "second")
    first.shards.stop()
    until(lambda: first.owned[0].ending)
    assert first.shards.owners() == {0: "first"}
    may_end.set()
    assert (watcher.next() or watcher.next()) == {0: "second"}


def test_a_shard_guards_a_dictionary(cluster, start, name):
    locks = cluster.connect()
    worker = start(locks, 1)
    shard = until(lambda: worker.owned.get(0))
    with locks.dictionary(name) as shared, shared.guarded(shard) as mine:
        mine["offset"] = 1
        worker.stop()
        with pytest.raises(dlm.LockError):
            mine["offset"] = 2
        assert shared["offset"] == 1


def test_closing_the_client_ends_the_worker(cluster, start):
    locks = cluster.connect()
    worker = start(locks, 2)
    balanced([worker], 2)
    locks.close()
    worker.join()
    assert isinstance(worker.error, dlm.NotConnected)
    assert not worker.owned


def test_a_worker_stops_without_a_quorum(nodes, start):
    worker = start(nodes.connect("a"), 2)
    balanced([worker], 2)
    nodes.partition("a")
    worker.stop()
    assert worker.error is None


def test_asyncio_cancels_serve_and_waits_for_its_clean_up(cluster, name, nothing_left):
    events = []

    async def program():
        first, second = (cluster.async_client().shards(name, 1) for _ in range(2))
        started, has_moved = asyncio.Event(), asyncio.Event()

        async def serve_first(shard):
            started.set()
            try:
                await asyncio.Future()
            finally:
                await asyncio.sleep(0.05)
                events.append(("ended", shard.valid, shard.ending.is_set()))

        async def serve_second(shard):
            events.append(("began", shard.valid, shard.ending.is_set()))
            has_moved.set()
            await asyncio.Future()

        running = asyncio.create_task(first.run(serve_first, "first"))
        await started.wait()
        other = asyncio.create_task(second.run(serve_second, "second"))
        running.cancel()
        await has_moved.wait()
        assert await first.owners() == {0: "second"}
        second.stop()
        await other
        await asyncio.wait([running])
        assert running.cancelled()

    asyncio.run(program())
    assert events == [("ended", True, True), ("began", True, False)]
    nothing_left(cluster.connect(), name)


def test_a_blocked_event_loop_loses_its_shards_after_max_pause(nodes, start, name):
    other = start(nodes.connect("b"), 4, max_pause=3)

    async def program():
        owned = set()

        async def serve(shard):
            owned.add(shard)
            try:
                await asyncio.Future()
            finally:
                owned.remove(shard)

        shards = nodes.async_client("a").shards(name, 4, max_pause=3)
        running = asyncio.create_task(shards.run(serve))
        await asyncio.to_thread(until, lambda: len(owned) == len(other.owned) == 2)
        former = set(owned)
        nodes.advance(3.5)  # blocks the loop
        until(lambda: len(other.owned) == 4)
        assert not any(shard.valid for shard in former)
        await asyncio.to_thread(until, lambda: len(owned - former) == len(owned) == len(other.owned) == 2)
        shards.stop()
        await running

    asyncio.run(program())


def test_the_end_of_the_event_loop_releases_everything(cluster, name, nothing_left):
    async def program():
        started = asyncio.Event()

        async def serve(shard):
            started.set()
            await asyncio.Future()

        program.task = asyncio.create_task(cluster.async_client().shards(name, 3).run(serve))
        await started.wait()

    asyncio.run(program())
    nothing_left(cluster.connect(), name)


def test_mistakes_are_refused_before_anything_is_sent():
    async def coroutine(shard):
        pass

    locks = dlm.Client()
    for count in (0, 1025, 2.0, True):
        with pytest.raises(dlm.InvalidRequest):
            locks.shards("s", count)
    with pytest.raises(ValueError, match="max_pause"):
        locks.shards("s", 1, max_pause=0)
    for serve in (coroutine, None, lambda one, two: None):
        with pytest.raises(TypeError):
            locks.shards("s", 1).run(serve)
