"""``commit``, ``modify``, prefixes, and the kind of a state."""

import asyncio
import pickle
from concurrent.futures import ThreadPoolExecutor

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.vsync.replicas.programs import Log, blocked, listed, member_of
from tests.waiting import until
from vsync import MISSING, ReplicatedDict
from vsync.replicas import writes
from vsync.replicas.driver.steps import MAX_WRITE


def test_a_commit_makes_all_its_changes_or_none(nodes, name):
    with ReplicatedDict(nodes[1], name) as one, ReplicatedDict(nodes[2], name) as two:
        assert one.commit({"task/7": {"a": 1, "b": 2}, 7: None}, expect={"task/7": MISSING})
        done = {"task/7": MISSING, "done/7": 5}
        for wrong in {"task/7": 5}, {7: MISSING}, {7: None, "done/7": None}:
            assert two.commit(done, expect=wrong) is False
        assert two.commit(done, expect={"task/7": {"b": 2, "a": 1}, 7: None}) is True
        assert (one.commit({}), one.commit({}, expect={7: 1}), one.copy()) == (True, False, {7: None, "done/7": 5})
        for changes, expect, error in [
            ([("a", 1)], None, TypeError), ({"a": 1}, ["a"], TypeError), ({"a": 1, "b": set()}, None, TypeError),
            ({"a": bytes(MAX_WRITE // 2)}, {"b": bytes(MAX_WRITE // 2)}, vsync.MessageTooLarge),
        ]:  # fmt: skip
            with pytest.raises(error):
                one.commit(changes, expect=expect)
        assert len(one) == 2


def test_modify_counts_exactly_and_needs_no_new_library(nodes, name):
    def count(shared):
        return [shared.modify("n", lambda n: n + 1, default=0) for _ in range(10)]

    with ReplicatedDict(nodes[1], name) as one, ReplicatedDict(nodes[2], name) as two, ThreadPoolExecutor() as pool:
        results = [number for each in pool.map(count, [one, one, two, two]) for number in each]
        assert (sorted(results), two["n"]) == (list(range(1, 41)), 40)
    assert listed(nodes[1], name)["version"] == 0


def test_each_attempt_of_modify_gets_a_copy_of_its_own(nodes, name):
    def append(items):
        items.append(len(attempts))
        attempts.append(items)
        if len(attempts) < 3:
            shared["k"] = [] if len(attempts) == 1 else MISSING
        return items

    attempts, default = [], []
    with ReplicatedDict(nodes[1], name) as shared:
        assert shared.modify("k", append, default=default) == shared["k"] == [2]
        assert (attempts, default) == ([[0], [1], [2]], [])
        with pytest.raises(ZeroDivisionError):
            shared.modify("k", lambda _: 1 / 0)
        assert shared.modify("k", lambda _: bytes(MAX_WRITE - 100)) == shared.modify("k", bytes)
        assert shared.modify("k", lambda _: MISSING) is MISSING
        with pytest.raises(KeyError):
            shared.modify("k", str)
        assert shared.modify("k", repr, default=MISSING) == "vsync.MISSING"


def test_modify_gives_up_within_its_timeout(nodes, name):
    def overtaken(value):
        shared["k"] = value + 1
        return -1

    with ReplicatedDict(nodes[1], name) as shared:
        with pytest.raises(TimeoutError):
            shared.modify("k", overtaken, default=0, timeout=0.3)
        assert shared.get("k") != -1


@pytest.mark.parametrize("verb", ["commit", "modify"])
def test_only_a_write_that_was_sent_has_an_unknown_outcome(nodes, name, verb, monkeypatch):
    def write(timeout):
        if verb == "commit":
            return shared.commit({"k": shared.peek("k") + 1}, timeout=timeout)
        return shared.modify("k", lambda value: calls.append(value) or value + 1, timeout=timeout)

    def delay_writes(verb, args, on_reply):
        delayed.append((verb, args, on_reply)) if verb == "write" else ask(verb, args, on_reply)

    calls, delayed = [], []
    with ReplicatedDict(nodes[1], name) as shared:
        shared["k"] = 0
        with blocked(shared), pytest.raises(TimeoutError) as unsent:
            write(0.01)
        assert not isinstance(unsent.value, vsync.ResultLost)
        ask = (group := member_of(shared).link.group)._ask_states
        with monkeypatch.context() as patch:
            patch.setattr(group, "_ask_states", delay_writes)
            while not delayed:
                calls.clear()
                with pytest.raises(TimeoutError) as sent:
                    write(0.2)
        assert "may still be applied" in str(sent.value)
        assert isinstance(pickle.loads(pickle.dumps(sent.value)), vsync.ResultLost)
        ask(*delayed[0])
        assert (shared.get("k") in (0, 1), calls) == (True, [0] * (verb == "modify"))


def test_a_commit_that_was_sent_is_not_taken_for_refused_when_the_session_ends(nodes, name):
    with vsync.connect(nodes[1]) as client, ThreadPoolExecutor() as pool:
        shared, sent = ReplicatedDict(client, name), []
        member_of(shared).link.group._ask_states = lambda *request: sent.append(request)
        result = pool.submit(shared.commit, {"k": 1})
        until(lambda: sent, "the write", WAIT)
        client.close()
        assert isinstance(result.exception(WAIT), vsync.ResultLost)
        with pytest.raises(vsync.NotConnected):
            shared.commit({"k": 1})


def test_a_new_kind_of_write_waits_for_the_last_older_member(nodes, name, monkeypatch):
    def older():
        with monkeypatch.context() as patch:
            patch.setattr(writes, "VERSION", 0)
            return ReplicatedDict(nodes[2], name)

    with ReplicatedDict(nodes[1], name) as new:
        with older() as old:
            until(lambda: new._replica.common_version == 0, "the view", WAIT)
            for call in lambda: new.commit({"k": 1}), lambda: new.clear("k"):
                with pytest.raises(vsync.OutdatedMember, match=r"nothing was written.*library of 0\.8\.0"):
                    call()
            assert new.modify("k", abs, default=-2) == old["k"] == 2
        until(lambda: new._replica.common_version == 1, "the view", WAIT)
        assert new.commit({"k": 3})
        with older() as old, pytest.raises(vsync.OutdatedMember):
            old.get("k")


def test_prefixes_and_the_new_calls_with_asyncio(nodes, name):
    async def main():
        async with vsync.AsyncReplicatedDict(nodes[1], name) as shared:
            assert await shared.commit({"db/b": 1, "db/a": 2, "db": 3, b"db/c": 4, 5: 5}, expect={5: MISSING})
            assert await shared.modify("db/b", lambda value: value + 5) == 6
            assert list(await shared.items(prefix="db/")) == [("db/a", 2), ("db/b", 6)]
            assert (list(await shared.keys(b"db")), await shared.copy(prefix="x")) == ([b"db/c"], {})
            await shared.clear(prefix="db/")
            with pytest.raises(TypeError, match="plain function"):
                await shared.modify("db", asyncio.sleep)

    asyncio.run(main())
    with ReplicatedDict(nodes[2], name) as shared:
        assert (shared.copy(), list(shared.keys("")), list(shared.items(b""))) == (
            {"db": 3, b"db/c": 4, 5: 5}, ["db"], [(b"db/c", 4)]
        )  # fmt: skip
        for call in shared.copy, shared.keys, shared.items, shared.clear, shared.watch:
            with pytest.raises(TypeError, match="a prefix must be text or bytes"):
                call(5)


def test_a_dictionary_and_a_replica_never_share_a_state(tmp_path):
    with Nodes(tmp_path, 1) as nodes:
        with Log().open(nodes[1], "own") as replica, ReplicatedDict(nodes[1], "shop") as shop:
            replica.write(b"a")
            shop["k"] = 1
        nodes.kill(1)
        nodes.start(1)
        with ReplicatedDict(nodes[1], "own") as wrong, pytest.raises(vsync.RequestFailed, match="is a Replica"):
            wrong["k"] = 1
        with Log().open(nodes[1], "shop") as wrong, pytest.raises(vsync.RequestFailed) as refusal:
            wrong.write(b"b")
        assert refusal.value.code == "wrong_kind"
        with Log().open(nodes[1], "own") as replica, ReplicatedDict(nodes[1], "shop") as shop:
            assert (replica.write(b"c"), shop.copy()) == (2, {"k": 1})
