"""Programs that open another replica after a lost connection, and do not close the former one."""

from __future__ import annotations

import asyncio
import contextlib
import threading
from functools import partial

import pytest

import vsync
from tests.timers import LiveCluster
from tests.vsync.memory_nodes import WAIT
from tests.waiting import until
from vsync import Replica, ReplicatedDict
from vsync.replicas.driver.succession import same_function

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing]


class Counter:
    total = 0

    def apply(self, data):
        self.total += 1
        return self.total

    def load(self, data):
        self.total = int(data)

    def functions(self, equal=True):
        apply = self.apply if equal else lambda data: self.apply(data + b"")
        return {"apply": apply, "save": lambda: b"%d" % self.total, "load": self.load}


@pytest.fixture(scope="module")
def cluster():
    with LiveCluster(3) as daemons:
        daemons.wait_view(daemons.names)
        yield daemons


@pytest.fixture
def connect(cluster):
    with contextlib.ExitStack() as clients:
        yield lambda index=0: clients.enter_context(vsync.connect(cluster.nodes[index].url))


@contextlib.contextmanager
def stopped(cluster):
    cluster.leave(cluster.names[0])
    try:
        yield
    finally:
        cluster.restart(cluster.names[0])
        cluster.wait_view(cluster.names)


def is_disconnected(call):
    with pytest.raises((vsync.NotConnected, TimeoutError)) as raised:
        call(timeout=0.01)
    return raised.type is not TimeoutError


def test_an_abandoned_replica_does_not_apply_writes_a_second_time(cluster, connect, caplog):
    states = {name: Counter() for name in ("raised", "equal", "moved", "sole")}
    former = {name: Replica(connect(), name, **state.functions()) for name, state in states.items()}
    for name, replica in former.items():
        replica.write(b"", WAIT)
        if name != "sole":
            Replica(connect(1), name, **Counter().functions()).sync(WAIT)
    with stopped(cluster):
        until(lambda: is_disconnected(former["raised"].sync))
    until(lambda: former["sole"].current)
    for name, state in states.items():
        new = Replica(connect(2 if name == "moved" else 0), name, **state.functions(equal=name != "raised"))
        assert [new.write(b"", WAIT) for _ in range(3)] == [2, 3, 4]
        with pytest.raises(vsync.NotConnected, match="in place of this one"):
            former[name].sync(WAIT)
    assert caplog.text.count("supersedes an earlier replica") == len(states)


def test_an_abandoned_async_replica_does_not_apply_writes_a_second_time(cluster, connect):
    state, url = Counter(), cluster.nodes[0].url
    Replica(connect(1), "tasks", **Counter().functions()).write(b"", WAIT)

    async def main():
        async with vsync.AsyncClient(url) as first:
            former = await vsync.AsyncReplica(first, "tasks", **state.functions()).open()
            await former.sync(WAIT)
            with stopped(cluster):
                pass
            await former.sync(WAIT)
            async with (
                vsync.AsyncClient(url) as second,
                vsync.AsyncReplica(second, "tasks", **state.functions()) as new,
            ):
                assert [await new.write(b"", WAIT) for _ in range(3)] == [2, 3, 4]
                with pytest.raises(vsync.NotConnected, match="in place of this one"):
                    await former.sync(WAIT)

    asyncio.run(main())


def test_a_successor_waits_for_a_running_apply_of_its_predecessor(cluster, connect):
    entered, released = threading.Event(), threading.Event()

    class Slow(Counter):
        def apply(self, data):
            entered.set()
            released.wait(WAIT)
            return super().apply(data)

    state, far = Slow(), Replica(connect(1), "slow", **Counter().functions())
    Replica(connect(), "slow", **state.functions()).sync(WAIT)
    far.write(b"", WAIT)
    with stopped(cluster):
        assert entered.wait(WAIT)
    new = Replica(connect(), "slow", **state.functions())
    with pytest.raises(TimeoutError):
        new.sync(0.3)
    released.set()
    assert new.write(b"", WAIT) == 2


def test_an_abandoned_dictionary_does_not_repeat_a_change_even_if_it_returns_late(cluster, connect, monkeypatch):
    changes, client = [], connect()

    def on_change(key, old, new):
        changes.append(new)

    former = ReplicatedDict(client, "only", on_change=on_change)
    former["k"] = 1
    with monkeypatch.context() as patch:
        patch.setattr(client._connection, "redial", lambda: None)
        with stopped(cluster):
            changes.clear()
        new = ReplicatedDict(connect(), "only", on_change=on_change)
        assert new.compare_and_set("k", 1, 2, timeout=WAIT)
    assert former.get("k", timeout=WAIT) == 2
    assert (changes, new.generation) == ([1, 2], former.generation)


def test_a_recovered_replica_and_its_successor_do_not_both_apply_a_write_through_wrappers(cluster, connect):
    class Wrapper:
        def apply(self, data):
            return state.apply(data)

        def load(self, data):
            state.load(data)

    def open_replica():
        wrapper = Wrapper()
        return Replica(connect(), "wrapped", apply=wrapper.apply, save=state.functions()["save"], load=wrapper.load)

    state = Counter()
    previous = open_replica()
    previous.write(b"", WAIT)
    with stopped(cluster):
        until(lambda: is_disconnected(previous.sync))
    until(lambda: previous.current, "it has recovered", WAIT)
    new = open_replica()
    assert [new.write(b"", WAIT) for _ in range(3)] == [2, 3, 4]
    with pytest.raises(vsync.NotConnected):
        previous.sync(WAIT)


def test_a_recovered_dictionary_is_silent_beside_its_successor_and_then_reports_what_it_has_missed(
    cluster, connect
):
    earlier, later = [], []
    previous = ReplicatedDict(connect(), "missed", on_change=lambda *change: earlier.append(change))
    previous.update({"changed": 1, "deleted": 1, "restored": 1}, timeout=WAIT)
    with stopped(cluster):
        until(lambda: is_disconnected(previous.copy))
    until(lambda: previous.current, "it has recovered", WAIT)
    earlier.clear()
    with ReplicatedDict(connect(), "missed", on_change=lambda *change: later.append(change)) as new:
        new.update({"changed": 2, "restored": 2}, timeout=WAIT)
        new.update({"changed": 3, "restored": 1, "deleted": vsync.MISSING}, timeout=WAIT)
        previous.copy(timeout=WAIT)
        assert (len(earlier), len(later)) == (0, 8)
    until(lambda: len(earlier) == 2, "the missed changes", WAIT)
    assert earlier == [("changed", 1, 3), ("deleted", 1, vsync.MISSING)]


def test_a_visitor_does_not_end_a_member_that_has_recovered_from_a_failed_call(cluster, connect):
    changes, state = [], Counter()

    def on_change(key, old, new):
        changes.append(new)

    main = ReplicatedDict(connect(), "visited", on_change=on_change)
    replica = Replica(connect(), "visited replica", **state.functions())
    main.set("k", 1, timeout=WAIT)
    replica.write(b"", WAIT)
    with stopped(cluster):
        until(lambda: is_disconnected(main.copy) and is_disconnected(replica.sync))
    until(lambda: main.current and replica.current, "both have recovered", WAIT)
    replica.sync(WAIT)  # without a successful call, nothing tells it from an abandoned one
    for callback in (None, on_change):
        with ReplicatedDict(connect(), "visited", on_change=callback) as visitor:
            assert visitor.get("k", timeout=WAIT) == 1
    with Replica(connect(), "visited replica", **Counter().functions()) as visitor:
        visitor.sync(WAIT)
    changes.clear()
    main.set("k", 2, timeout=WAIT)
    assert (changes, replica.write(b"", WAIT)) == ([2], 2)


def test_a_disconnected_replica_whose_call_has_failed_is_superseded_whatever_its_functions(
    cluster, connect, monkeypatch
):
    client = connect()
    former = Replica(client, "away", **Counter().functions())
    former.write(b"", WAIT)
    Replica(connect(1), "away", **Counter().functions()).sync(WAIT)
    monkeypatch.setattr(client._connection, "redial", lambda: None)
    with stopped(cluster):
        until(lambda: is_disconnected(former.sync))
    assert Replica(connect(), "away", **Counter().functions()).write(b"", WAIT) == 2
    with pytest.raises(vsync.NotConnected, match="in place of this one"):
        former.sync(WAIT)


def test_members_that_are_still_in_use_are_not_superseded(cluster, connect):
    idle, retried = ReplicatedDict(connect(), "used"), ReplicatedDict(connect(), "used")
    assert idle.copy() == retried.copy()
    with stopped(cluster):
        until(lambda: is_disconnected(retried.copy))
        elsewhere = ReplicatedDict(connect(1), "used")
    retried.set("k", 1, timeout=WAIT)
    members = ReplicatedDict(connect(), "used"), idle, retried, elsewhere
    assert [member.get("k", timeout=WAIT) for member in members] == [1] * 4


@pytest.mark.parametrize(
    "bind",
    [lambda state: lambda data: state.append(data), lambda state: partial(list.append, state)],
    ids=["closure", "partial"],
)
def test_a_function_that_is_made_again_for_the_same_state_is_recognized(bind):
    state = []
    assert same_function(bind(state), bind(state))
    assert not same_function(bind(state), bind([]))
