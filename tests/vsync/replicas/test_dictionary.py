"""``ReplicatedDict`` and ``Replica`` for threads and asyncio, on embedded nodes."""

from __future__ import annotations

import asyncio
import itertools
import threading

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.vsync.replicas.programs import Log
from tests.waiting import until
from vsync import MISSING, ReplicatedDict
from vsync.replicas import writes
from vsync.replicas.driver.steps import MAX_WRITE
from vsync.runtime.node import post_to_ring


def test_members_see_the_writes_of_each_other(nodes, name):
    with ReplicatedDict(nodes[1], name) as one, ReplicatedDict(nodes[2], name) as two:
        one.set("k", {"a": [1, 2.5, None], 3: b"x"})
        assert two.get("k") == two.peek("k") == {"a": [1, 2.5, None], 3: b"x"}
        two.get("k")["a"].clear()
        assert one.compare_and_set("k", {3: b"x", "a": [1, 2.5, None]}, None)
        assert not two.compare_and_set("k", MISSING, 1)
        assert two.get("k", "absent") is None
        assert two.compare_and_set("k", None, MISSING)
        assert one.compare_and_set(7, MISSING, "new")
        assert (two.delete(7), two.delete(7), one.copy()) == (True, False, {})
        assert one.generation == two.generation != ""


def test_threads_of_all_members_count_exactly(nodes, name):
    def count(shared):
        for _ in range(20):
            while not shared.compare_and_set("n", old := shared.get("n"), old + 1):
                pass

    with ReplicatedDict(nodes[1], name) as one, ReplicatedDict(nodes[2], name) as two:
        one.set("n", 0)
        threads = [threading.Thread(target=count, args=(shared,)) for shared in (one, one, two)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        assert two.get("n") == 60


def test_the_callback_hears_of_writes_and_of_a_loaded_state(nodes, name):
    changes = []
    with ReplicatedDict(nodes[1], name) as one:
        one.set("before", 1)
        with ReplicatedDict(nodes[2], name, on_change=lambda *change: changes.append(change)) as two:
            two.set("before", 1)
            one.set("before", 2)
            one.delete("before")
            two.copy()
    assert changes == [("before", MISSING, 1), ("before", 1, 2), ("before", 2, MISSING)]


def test_a_callback_that_raises_or_waits_for_itself_harms_no_copy(nodes, name, monkeypatch):
    reported = []
    monkeypatch.setattr(threading, "excepthook", lambda details: reported.append(details.exc_value))
    with ReplicatedDict(nodes[1], name, on_change=lambda key, old, new: shared.get(key)) as shared:
        shared.set("k", 1)
        assert shared.copy() == {"k": 1}
    assert ["use submit()" in str(error) for error in reported] == [True]


def test_submitted_writes_keep_their_order_and_are_done_before_the_end(nodes, name):
    with ReplicatedDict(nodes[2], name) as two:
        two.copy()
        with ReplicatedDict(nodes[1], name) as one:
            futures = [one.submit(number % 10, number) for number in range(3000)]
        assert [future.result(0) for future in futures] == [False] * 10 + [True] * 2990
        assert two.copy() == {number % 10: number for number in range(3000)}
    with pytest.raises(vsync.NotMember, match="closed"):
        one.get(1)


@pytest.mark.parametrize(
    ("key", "value", "error"),
    [
        (1.5, 1, TypeError), ("k", object(), TypeError), ("k", 1 << 70, TypeError), ("k", {(1, 2): 3}, TypeError),
        ("k", bytes(1 << 20), vsync.MessageTooLarge),
    ],
    ids=["key", "object", "integer", "tuple as a key", "large"],
)  # fmt: skip
def test_what_cannot_be_stored_is_refused_at_once(nodes, name, key, value, error):
    with ReplicatedDict(nodes[1], name) as shared:
        with pytest.raises(error):
            shared.set(key, value)
        assert shared.copy() == {}


def test_update_and_clear_behave_like_those_of_a_dict(nodes, name):
    changes, model = [], {}
    with (
        ReplicatedDict(nodes[1], name) as one,
        ReplicatedDict(nodes[2], name, on_change=lambda *change: changes.append(change)) as two,
        ReplicatedDict(nodes[1], name + " copy") as third,
    ):
        two.copy()
        for each in (one, model):
            each.update()
            each.update({"a": 1, b"b": [2], "timeout": 3})
            each.update(iter([(4, "first"), ("a", 1), (4, "last")]), a=5, other=6, self=7)
            each.update(single=None)
        assert list(two.items()) == list(model.items())
        assert changes[2:5] == [("timeout", MISSING, 3), (4, MISSING, "last"), ("a", 1, 5)]
        third.update(two, timeout=WAIT)
        assert third.copy() == model
        changes.clear()
        one.update({"a": MISSING, "absent": MISSING, "other": 6, "self": 8}, timeout=WAIT)
        assert ("a" in two, "absent" in two, changes) == (False, False, [("a", 5, MISSING), ("self", 7, 8)])
        before = two.copy()
        changes.clear()
        one.clear(timeout=WAIT)
        assert (two.copy(), changes) == ({}, [(key, value, MISSING) for key, value in before.items()])


def test_tasks_update_and_clear(nodes, name):
    async def main():
        async with (
            vsync.AsyncReplicatedDict(nodes[1], name) as one,
            vsync.AsyncReplicatedDict(nodes[2], name + " copy") as two,
        ):
            await one.update([("a", 1)], b=2)
            await two.update(one, timeout=WAIT)
            await one.clear(timeout=WAIT)
            with pytest.raises(TypeError):
                await one.update(a=1, timeout=30)
            return await one.copy(), await two.copy()

    assert asyncio.run(main()) == ({}, {"a": 1, "b": 2})


@pytest.mark.parametrize(
    ("last", "error"),
    [
        ((1.5, 1), TypeError),
        (("k", object()), TypeError),
        (("k", bytes(1 << 20)), vsync.MessageTooLarge),
        ("k", ValueError),
    ],
    ids=["key", "value", "large", "no pair"],
)
def test_an_invalid_entry_is_refused_before_any_part_of_an_update_is_sent(nodes, name, last, error):
    with ReplicatedDict(nodes[1], name) as shared:
        with pytest.raises(error):
            shared.update([*((key, bytes(1000)) for key in range(3)), last])
        assert shared.copy() == {}


def test_a_timeout_that_may_be_meant_as_a_key_is_refused(nodes, name):
    with ReplicatedDict(nodes[1], name) as shared:
        for arguments, keywords in (((), {}), ((), {"retries": 3}), (({"a": 1},), {"retries": 3})):
            with pytest.raises(TypeError):
                shared.update(*arguments, **keywords, timeout=30)
        shared.update((), timeout=30)
        assert shared.copy() == {}


def test_a_callback_sees_a_whole_update_or_clear(nodes, name):
    seen = []
    with ReplicatedDict(nodes[1], name, on_change=lambda *_: seen.append(tuple(map(shared.peek, "ab")))) as shared:
        shared.update(a=1, b=2)
        shared.update(a=MISSING, b=3)
        shared.update(a=4)
        shared.clear()
    assert seen == [(1, 2), (1, 2), (None, 3), (None, 3), (4, 3), (None, None), (None, None)]


def test_an_update_that_cannot_be_atomic_is_refused(nodes, name):
    halves = {"a": bytes(600_000), "b": bytes(600_000)}
    largest = {"largest": bytes(MAX_WRITE - len(writes.change("largest", bytes(70_000))) + 70_000)}

    async def update():
        async with vsync.AsyncReplicatedDict(nodes[2], name) as other:
            await other.update(halves)

    with ReplicatedDict(nodes[1], name) as shared:
        with pytest.raises(vsync.MessageTooLarge):
            shared.update(halves)
        with pytest.raises(vsync.MessageTooLarge):
            asyncio.run(update())
        shared.update(largest)
        assert shared.copy() == largest


def test_a_state_of_many_messages_reaches_a_joiner(nodes, name):
    with ReplicatedDict(nodes[1], name) as one:
        for number in range(4):
            one.set(number, bytes([number]) * 900_000)
        with ReplicatedDict(nodes[3], name) as three:
            assert three.copy() == one.copy()


def test_a_replica_whose_messages_are_refused_ends(nodes, name):
    with ReplicatedDict(nodes[1], name) as shared:
        shared.set("k", 1)
        shared._replica._calls.group._send_buffer.end(vsync.Backpressure("refused"))
        with pytest.raises(vsync.VsyncError, match="has stopped: Backpressure"):
            until(lambda: shared.get("k") is None)  # the replica's thread has to notice it


def test_a_coroutine_function_is_refused(nodes, name):
    async def apply(data):
        pass

    with pytest.raises(TypeError, match="apply must be a plain function"):
        vsync.AsyncReplica(vsync.AsyncClient(nodes[1]), name, apply=apply, save=bytes, load=len)


def test_another_member_of_the_group_disturbs_nothing(nodes, name):
    with nodes[2].join(name) as stranger, ReplicatedDict(nodes[1], name) as shared:
        stranger.send(b"\xc1 nonsense", wait=True)
        shared.set("k", 1)
        assert all(isinstance(stranger.receive(WAIT), vsync.View | vsync.Message) for _ in range(3))


def test_a_replica_gives_its_writer_the_result_or_the_error(nodes, name):
    first, second = Log(), Log()
    first.text = b"initial "
    with vsync.Replica(nodes[1], name, **first.functions) as one:
        assert one.write(b"a") == 9
        with pytest.raises(ValueError, match="nothing to append"):
            one.write(b"")
        with vsync.Replica(nodes[2], name, **second.functions) as two:
            assert two.write(b"b") == 10
            one.sync()
    assert first.text == second.text == b"initial ab"


def test_tasks_and_threads_share_a_dictionary(nodes, name):
    async def main():
        changes = []
        async with (
            vsync.AsyncClient(nodes[2]) as client,
            vsync.AsyncReplicatedDict(client, name, on_change=lambda *change: changes.append(change)) as shared,
        ):
            assert await shared.get("k") == 1
            won = await asyncio.gather(*(shared.compare_and_set("k", 1, 2 + n) for n in range(5)))
            assert (won.count(True), await shared.delete("k"), await shared.copy()) == (1, True, {})
            with pytest.raises(TimeoutError, match="has not answered") as read:
                await shared.get("k", timeout=0)
            assert "may still be applied" not in str(read.value)
            with pytest.raises(TimeoutError) as unsent:
                await shared.delete("absent", timeout=0)
            assert "may still be applied" not in str(unsent.value)
            await shared.resume()
            await shared.set("a", 1)
            shared.submit("last", True)
        assert changes[0] == ("k", MISSING, 1)
        assert len(asyncio.all_tasks()) == 1

    with ReplicatedDict(nodes[1], name) as threads:
        threads.set("k", 1)
        asyncio.run(main())
        assert threads.copy() == {"a": 1, "last": True}


@pytest.mark.long
@pytest.mark.live
def test_calls_in_a_minority_time_out_and_then_continue_with_the_writes_of_the_majority(tmp_path):
    with Nodes(tmp_path) as nodes, ReplicatedDict(nodes[3], "d") as three:
        one = ReplicatedDict(nodes[1], "d")
        one.set("k", 1)
        assert three.get("k") == 1
        nodes.cut(3)
        one.set("k", 2)
        nodes.together(3)
        with pytest.raises(TimeoutError, match="no quorum"):
            three.get("k", timeout=0.2)
        nodes.kill(1)
        with pytest.raises(vsync.NotConnected):
            one.get("k")
        nodes.hub.heal()
        assert (three.get("k", timeout=WAIT), three.generation) == (2, one.generation)


@pytest.mark.long
@pytest.mark.live
def test_the_last_copy_can_be_read_after_a_close_without_a_quorum(tmp_path):
    log = Log()
    with Nodes(tmp_path) as nodes:
        with ReplicatedDict(nodes[3], "d") as shared, vsync.Replica(nodes[3], "log", **log.functions) as replica:
            shared.set("k", [1])
            replica.write(b"a")
            nodes.cut(3)
            nodes.together(3)
            with ReplicatedDict(nodes[3], "d") as without_state:
                pass
        assert (shared.handed_over, shared.copy()) == (True, {"k": [1]})
        assert (replica.handed_over, replica.check(), log.text) == (True, None, b"a")
        for refused in (shared.items, shared.values, shared.keys, without_state.copy):
            with pytest.raises(vsync.NotMember):
                refused()


@pytest.mark.parametrize("explicitly", [False, True])
def test_a_dictionary_for_tasks_can_be_copied_after_it_is_closed(nodes, name, explicitly):
    async def main():
        shared = await vsync.AsyncReplicatedDict(nodes[1], name).open()
        shared.submit("k", 1)
        await (shared.close() if explicitly else shared.__aexit__(None, None, None))
        return shared.handed_over, await shared.copy()

    assert asyncio.run(main()) == (True, {"k": 1})


def test_a_dictionary_that_has_stopped_gives_its_old_entries_only_after_close(nodes, name):
    with vsync.connect(nodes[1]) as client:
        shared = ReplicatedDict(client, name)
        shared.set("k", 1)
    with pytest.raises(vsync.VsyncError):
        shared.copy()
    shared.close()
    assert shared.copy() == {"k": 1}


@pytest.mark.live
@pytest.mark.long
def test_b4_joiners_restarts_merges_and_pauses_lose_no_confirmed_write(tmp_path):
    confirmed, stop = {}, threading.Event()

    def write(shared, own):
        for number in itertools.count():
            try:
                shared.set(key := f"{id(shared)}.{number}", number)
            except vsync.NotConnected:
                return
            own.append(key)
            if stop.wait(0.005):
                return

    def join(number):
        members[number] = shared = ReplicatedDict(nodes[number], "d")
        threading.Thread(target=write, args=(shared, confirmed.setdefault(shared, [])), daemon=True).start()

    def judge():
        counts = {shared: len(confirmed[shared]) for shared in members.values()}
        until(lambda: all(len(confirmed[shared]) > count for shared, count in counts.items()), "new writes", WAIT)
        keys = {key for own in list(confirmed.values()) for key in list(own)}
        assert all(keys <= shared.copy().keys() for shared in members.values())

    with Nodes(tmp_path) as nodes:
        members = {}
        for number in (1, 2, 3):
            join(number)
            judge()
        nodes.running.pop(1).stop()
        nodes.start(1)
        join(1)
        judge()
        for number, others in ((3, (1, 2)), (1, (2, 3))):
            nodes.cut(number)
            nodes.together(*others)
            members[others[0]].set("meanwhile", number)
            nodes.hub.heal()
            judge()
        paused = threading.Event()
        post_to_ring(nodes[3], paused.wait)
        nodes.together(1, 2)
        members[1].set("meanwhile", 0)
        paused.set()
        judge()
        stop.set()
        assert len({shared.generation for shared in confirmed}) == 1
