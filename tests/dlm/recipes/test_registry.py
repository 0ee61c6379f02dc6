"""A registration lives like a lock, returns after any loss, and its observers never go back."""

import asyncio
import json
import math
import pickle
import queue

import pytest

import dlm
from dlm.node.observing import watches
from dlm.protocol import labels
from dlm.recipes.observing import Picture
from dlm.recipes.registry import MAX_DATA, Entries
from dlm.testing.clusters import MemoryCluster
from tests.dlm.recipes.watching import LONG_S, Watcher, ordered_messages
from tests.waiting import until
from vsync.types import limits


@pytest.fixture
def nodes():
    with MemoryCluster(3) as started:
        yield started


def fence_of(locks, name):
    (holder,) = locks.holders(f"{name}/registry", fresh=True)
    return holder.fence


@pytest.mark.quick
def test_observers_see_a_registration_from_its_beginning_to_its_end(nodes):
    registry, elsewhere = nodes.connect("a").registry("workers"), nodes.connect("b").registry("workers")
    changes = nodes.connect("c").registry("workers").watch()
    assert next(changes) == {}
    with registry.register({"address": "10.0.0.7:8000"}) as me:
        assert elsewhere.members() == next(changes) == {me.id: {"address": "10.0.0.7:8000"}}
        me.update(("grüße", 1))
        assert elsewhere.members() == next(changes) == {me.id: ["grüße", 1]}
    assert elsewhere.members() == next(changes) == {}


def test_the_same_for_asyncio(cluster, name):
    async def program():
        registry = cluster.async_client().registry(name)
        changes = registry.watch()
        assert await anext(changes) == {}
        async with registry.register("first") as me:
            assert await registry.members() == await anext(changes) == {me.id: "first"}
            await me.update("second")
            assert await anext(changes) == {me.id: "second"}
        assert await anext(changes) == {}
        await changes.aclose()

    asyncio.run(program())


def test_the_oldest_comes_first_even_after_an_update(cluster, name):
    registry = cluster.connect().registry(name)
    with registry.register(1) as first, registry.register(2) as second:
        first.update(3)
        first.update(4)
        assert list(registry.members().items()) == [(first.id, 4), (second.id, 2)]


def test_it_survives_a_rolling_restart_and_nobody_hears_of_that(nodes):
    locks = nodes.connect("a")
    with locks.registry("w").register("here") as me:
        watchers = [Watcher(nodes.connect(node).registry("w").watch()) for node in "ab"]
        fence = fence_of(locks, "w")
        assert [each.next() for each in watchers] == [{me.id: "here"}] * 2
        for node in "abc":
            nodes.stop(node)
            nodes.restart(node)
            assert nodes.connect(node).registry("w").members() == {me.id: "here"}
        assert fence_of(locks, "w") == fence
        me.update("still here")
        assert [each.next() for each in watchers] == [{me.id: "still here"}] * 2


def test_it_ends_with_its_host_and_returns_with_it(nodes):
    """The parked lock is overdue. No request would ever expire it, so the watch has to."""
    with nodes.connect("a").registry("w").register() as me:
        watcher = Watcher(nodes.connect("b").registry("w").watch())
        assert watcher.next() == {me.id: None}
        nodes.advance(2)  # it gets its ticket
        nodes.kill("a")
        assert watcher.next() == {}
        nodes.restart("a")
        assert watcher.next() == {me.id: None}


def test_a_read_alone_expires_the_kept_registration_of_a_dead_host(nodes):
    with nodes.connect("a").registry("w", keep=True, max_pause=3600).register() as me:
        registry = nodes.connect("b").registry("w")
        nodes.kill("a")
        assert list(registry.members()) == [me.id]
        nodes.advance(30)
        assert registry.members() == {}


def test_it_returns_as_the_youngest_after_a_break(cluster, name, caplog):
    locks = cluster.connect()
    registry = locks.registry(name)
    with registry.register(1) as first:
        fence = fence_of(locks, name)
        with registry.register(2) as second:
            cluster.connect().break_lock(f"{name}/registry", fence=fence)
            until(lambda: list(registry.members()) == [second.id, first.id])
    until(lambda: f"the registration in '{name}' (fence {fence}) was lost" in caplog.text)


def test_a_lost_lock_of_the_program_does_not_keep_it_away(nodes):
    locks = nodes.connect("a")
    forgotten = locks.acquire("own", keep=False)
    with locks.registry("w", keep=False).register() as me:
        nodes.kill("a")
        nodes.restart("a")
        until(lambda: list(nodes.connect("b").registry("w").members()) == [me.id])
    assert not forgotten.valid


def test_an_observer_does_not_take_its_outage_for_an_empty_registry(nodes):
    with nodes.connect("a").registry("w").register(1) as me:
        registry = nodes.connect("c").registry("w")
        watcher = Watcher(registry.watch())
        assert watcher.next() == {me.id: 1}
        nodes.partition("c")
        cut_off = nodes.connect("c")
        for read in registry.members, cut_off.shards("w", 1).owners, cut_off.election("w").leader:
            with pytest.raises(dlm.NoQuorum, match=r"^the [a-z ]+ 'w': "):
                read()
        me.update(2)
        nodes.heal()
        assert watcher.next() == {me.id: 2}
        nodes.kill("c")
        me.update(3)
        nodes.restart("c")
        assert watcher.next() == {me.id: 3}


def test_a_blocked_event_loop_loses_it_and_then_gets_it_back(nodes):
    elsewhere = nodes.connect("b").registry("w")

    async def program():
        registry = nodes.async_client("a").registry("w", max_pause=3)
        async with registry.register() as me:
            nodes.advance(4)  # blocks the loop
            assert elsewhere.members() == {}
            async for members in registry.watch():
                if members:
                    return me.id, members

    registered, members = asyncio.run(program())
    assert members == {registered: None}


def test_a_pause_during_the_first_request_only_delays_it(nodes):
    elsewhere = nodes.connect("b").registry("w")

    async def program():
        locks = nodes.async_client("a")
        await (await locks.acquire("connected")).release()
        registration = locks.registry("w", max_pause=3).register()
        entering = asyncio.create_task(registration.__aenter__())
        await asyncio.sleep(0)
        until(elsewhere.members)
        nodes.advance(4)  # blocks the loop
        me = await entering
        assert elsewhere.members() == {me.id: None}
        await registration.__aexit__(None, None, None)

    asyncio.run(program())


def test_a_change_between_values_that_python_takes_for_equal_is_seen(cluster, name):
    registry = cluster.connect().registry(name, max_pause=math.inf)
    with registry.register(0) as me:
        watcher = Watcher(registry.watch())
        assert watcher.next()[me.id] == 0
        me.update(False)
        assert watcher.next()[me.id] is False


def test_a_forked_child_cannot_update_it(cluster, name, monkeypatch):
    with cluster.connect().registry(name).register() as me, monkeypatch.context() as patch:
        patch.setattr(me._registered, "_pid", 0)
        with pytest.raises(dlm.ForkedProcess):
            me.update(1)


def test_an_idle_registry_sends_nothing_and_outlasts_any_time(nodes):
    locks = nodes.connect("a")
    with locks.registry("w").register() as me:
        watcher = Watcher(nodes.connect("b").registry("w").watch())
        assert watcher.next() == {me.id: None}
        nodes.advance(3)
        fence = fence_of(locks, "w")
        before = ordered_messages(nodes)
        nodes.advance(120)
        assert nodes.connect("c").registry("w").members() == {me.id: None}
        assert ordered_messages(nodes) == before
        assert fence_of(locks, "w") == fence
        with pytest.raises(queue.Empty):
            watcher.next(0)


def test_the_default_pause_is_twice_the_keep_time():
    with MemoryCluster(1, config="[timing]\nkeep_ms = 9000") as nodes:
        locks = nodes.connect()
        with locks.registry("w").register():
            (record,) = locks._session.records()
            assert record.limit.us == 18_000_000


def test_many_registrations_arrive_in_pages_and_only_whole(cluster, name, monkeypatch):
    monkeypatch.setattr(watches, "PAGE_ROWS", 2)
    registry = cluster.connect().registry(name)
    with registry.register(0), registry.register(1), registry.register(2), registry.register(3):
        assert list(registry.members().values()) == list(next(registry.watch()).values()) == [0, 1, 2, 3]


def test_a_full_registry_refuses_and_names_itself(cluster, name, monkeypatch):
    monkeypatch.setattr(labels, "MAX_REGISTRATIONS", 1)
    registry = cluster.connect().registry(name)
    with registry.register(1) as me:
        with pytest.raises(dlm.InvalidRequest) as refused, registry.register(2):
            pass
        assert refused.value.code == "too_many"
        assert str(refused.value).startswith(f"the registration in '{name}'")
        with pytest.raises(dlm.InvalidRequest):
            me.update(3)
        monkeypatch.undo()
        until(lambda: registry.members() == {me.id: 3}, "the library has kept trying")


def test_a_user_has_a_quota_of_watches(monkeypatch):
    monkeypatch.setattr(limits, "LOCK_WATCHES", limits.Limit("watches", 2, 2))
    monkeypatch.setattr(limits.Shares, "__init__", counting_everybody(limits.Shares.__init__))
    with MemoryCluster(1) as nodes:
        registry = nodes.connect().registry("w")
        first, second = registry.watch(), registry.watch()
        next(first), next(second)
        with pytest.raises(dlm.InvalidRequest) as refused:
            next(registry.watch())
        assert refused.value.code == "too_many"
        first.close()
        assert registry.members() == {}


def counting_everybody(init):
    def counting(self, *args):
        init(self, *args)
        self._operators = ()

    return counting


def test_the_end_of_its_client_or_lockspace_ends_a_watch(cluster, name):
    locks = cluster.connect()
    space = locks.space(name)
    watchers = [Watcher(each.registry(name).watch()) for each in (space, locks)]
    assert [each.next() for each in watchers] == [{}, {}]
    space.close()
    assert isinstance(watchers[0].next(), dlm.DLMError)
    locks.close()
    assert isinstance(watchers[1].next(), dlm.NotConnected)


def test_a_closed_client_stays_unregistered(cluster, name):
    locks = cluster.connect()
    with locks.registry(name).register() as me:
        locks.close()
        with pytest.raises(dlm.NotConnected):
            me.update(1, timeout=LONG_S)
        until(lambda: cluster.connect().registry(name).members() == {})


def test_a_timeout_names_the_registry(cluster, name):
    locks = cluster.connect()
    with cluster.connect().lock(f"{name}/registry"), pytest.raises(dlm.LockTimeout) as late:
        locks.registry(name).register(timeout=0.05).__enter__()
    assert late.value.name == name.encode()


@pytest.mark.parametrize(
    ("data", "error"),
    [(b"bytes", TypeError), (float("nan"), TypeError), ("\udc80", TypeError), ("x" * MAX_DATA, dlm.InvalidRequest)],
)
def test_data_that_cannot_travel_is_refused_at_once(data, error):
    with pytest.raises(error):
        dlm.Client().registry("w").register(data)


def test_the_largest_data_fits(cluster, name):
    registry, data = cluster.connect().registry(name), "é" * (MAX_DATA // 2 - 1)
    with registry.register(None) as me:
        me.update(data)
        assert pickle.loads(pickle.dumps(registry)).members() == {me.id: data}


def picture(**labels):
    rows = {int(key[1:]): label if isinstance(label, str) else json.dumps(label) for key, label in labels.items()}
    return Picture({fence: {"fence": fence, "label": label} for fence, label in rows.items()}, 0)


def test_a_lock_that_outlasts_its_successor_keeps_the_registration_with_the_newest_data():
    """A daemon crashes during an update. The first lock is kept, and the second one is not yet."""
    entries, old, new = Entries(), {"id": "w", "data": "old"}, {"id": "w", "data": "new"}
    assert [each.fields["data"] for each in entries.of(picture(_1=old, _2=new))] == ["new"]
    assert [each.fields["data"] for each in entries.of(picture(_1=old))] == ["new"]
    assert entries.of(picture()) == []


def test_labels_of_other_programs_are_ignored():
    odd = picture(_1="{", _2=[1], _3={"id": 1, "data": 1}, _4={"id": "w", "data": 1, "since": "x"}, _5="[" * 1200)
    assert Entries().of(odd) == []
