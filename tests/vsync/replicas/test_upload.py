"""Checkpoints: the first one, those that compact the log, those that fail, and the size limit."""

import os
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT, Nodes
from tests.vsync.replicas.programs import Log, calls_of, listed, member_of, wait_for_checkpoint
from tests.waiting import until
from vsync import ReplicatedDict
from vsync.replicas import upload
from vsync.services.states import catalog, quotas, service


@pytest.fixture(autouse=True)
def short_log(monkeypatch):
    monkeypatch.setattr(quotas, "LEAST_LOG", 1000)
    monkeypatch.setattr(catalog, "TAIL_BYTES", 300)
    monkeypatch.setattr(upload, "PIECE_BYTES", 700)


@pytest.fixture
def small_node(tmp_path, monkeypatch):
    """A state may have 10,000 bytes."""
    monkeypatch.setattr(quotas, "MB", 100)
    with Nodes(tmp_path, 1) as nodes:
        yield nodes[1]


def test_the_save_of_the_creator_is_the_first_checkpoint_and_all_members_load_it(nodes, name):
    logs = [Log(bytes([number]) * 2000) for number in (1, 2, 3)]
    replicas = [log.open(nodes[number], name) for number, log in enumerate(logs, 1)]
    for replica in replicas:
        with replica:
            replica.sync(WAIT)
    assert logs[0].loaded == logs[1].loaded == logs[2].loaded == [logs[0].text[:1] * 2000]
    assert len({replica.generation for replica in replicas}) == 1


def test_checkpoints_keep_the_log_short(nodes, name):
    with ReplicatedDict(nodes[1], name) as shared:
        for number in range(40):
            shared["k"] = [number, bytes(200)]
    row = listed(nodes[1], name)
    assert (row["checkpoints"], row["size"] < 300, row["log_size"] < 2500) == (2, True, True)
    with ReplicatedDict(nodes[3], name) as shared:
        assert shared["k"][0] == 39
        assert member_of(shared).applier.writes < 12


def test_close_finishes_the_checkpoint_that_the_last_write_has_made_due(nodes, name, monkeypatch):
    with Log().open(nodes[1], name) as replica:
        replica.sync(WAIT)
        calls, held = calls_of(replica), []
        ask = calls.group._ask_states

        def answer_writes_late(verb, args, on_reply):
            ask(verb, args, on_reply if verb != "write" else lambda *reply: held.append(partial(on_reply, *reply)))

        monkeypatch.setattr(calls.group, "_ask_states", answer_writes_late)
        replica.write(bytes(1000), WAIT)
        until(lambda: held)
        with ThreadPoolExecutor(1) as pool:
            closed = pool.submit(replica.close)
            until(lambda: calls.stepped.listeners or closed.done(), "close")
            ask("sync", {}, lambda *_: held[0]())
    assert listed(nodes[1], name)["size"] == 1000


def test_a_save_that_returns_the_live_bytearray_has_each_write_once(nodes, name):
    first, second = bytearray(), Log()

    def save():
        if len(first) == 5000:
            one.submit(b"during the upload")
        return first

    with vsync.Replica(nodes[1], name, apply=first.extend, save=save, load=len) as one:
        one.write(bytes(5000), WAIT)
        until(lambda: len(first) > 5000)
    with second.open(nodes[2], name) as two:
        two.sync(WAIT)
    assert (second.loaded, second.text) == ([bytes(5000)], first)


def test_a_save_that_is_a_generator_has_each_write_once(nodes, name, monkeypatch):
    monkeypatch.setattr(upload, "PIECE_BYTES", 20)
    first, second = bytearray(), Log()

    def save():
        if len(first) == 1000:
            one.submit(b"during the upload")
        for byte in first:
            yield bytes([byte])

    with vsync.Replica(nodes[1], name, apply=first.extend, save=save, load=len) as one:
        one.write(bytes(1000), WAIT)
        until(lambda: len(first) > 1000)
    with second.open(nodes[2], name) as two:
        two.sync(WAIT)
    assert (second.loaded, second.text) == ([bytes(1000)], first)


@pytest.mark.parametrize("save", [lambda: "text", lambda: 1 / 0], ids=["text", "raises"])
def test_a_creator_whose_save_fails_stops_and_leaves_no_state(nodes, name, save):
    with Log().open(nodes[1], name, save=save) as creator, pytest.raises(vsync.VsyncError) as raised:
        creator.sync(WAIT)
    assert type(raised.value.__cause__) in (TypeError, ZeroDivisionError)
    until(lambda: listed(nodes[1], name) is None)
    with Log(b"second").open(nodes[2], name) as replica:
        assert replica.write(b".", WAIT) == 7


def test_a_save_that_fails_loses_nothing_and_finally_stops_the_writes(nodes, name, caplog):
    log, is_broken = Log(), False
    with log.open(nodes[1], name, save=lambda: 1 / 0 if is_broken else log.text) as replica:
        replica.sync(WAIT)
        is_broken = True
        assert [replica.write(bytes(1000), WAIT) for _ in range(2)] == [1000, 2000]
        with pytest.raises(vsync.RequestFailed, match="save raised ZeroDivisionError") as refusal:
            replica.write(b"refused", WAIT)
        assert (refusal.value.code, replica.current) == ("quota", True)
        is_broken = False
        assert replica.write(b".", WAIT) == 2001
    assert "no checkpoint" in caplog.text


def test_writers_that_all_need_a_checkpoint_lose_no_write(nodes, name):
    members = [ReplicatedDict(nodes[number], name) for number in (1, 2, 3)]
    for turn in range(8):
        futures = [shared.submit(3 * turn + number, bytes(2500)) for number, shared in enumerate(members)]
        assert [future.result(WAIT) for future in futures] == [False] * 3
    for shared in members:
        with shared:
            assert sorted(shared) == list(range(24))


def test_a_dictionary_above_its_limit_can_still_delete_and_recover(small_node):
    with ReplicatedDict(small_node, "d") as shared:
        shared.update({key: bytes(4000) for key in "abc"})
        wait_for_checkpoint(shared)
        futures = shared.submit("refused", 1), shared.submit("absent", vsync.MISSING)
        assert (futures[0].exception(WAIT).code, futures[1].result(WAIT)) == ("quota", False)
        assert "state_mb" in str(futures[0].exception())
        del shared["a"]
        shared["d"] = 1
        assert list(shared) == ["b", "c", "d"]
    assert shared.handed_over is False


def test_a_new_state_that_exceeds_the_limit_of_its_user_is_refused(small_node):
    with Log(bytes(101_000)).open(small_node, "large") as replica:
        for _ in range(2):
            with pytest.raises(vsync.RequestFailed) as refusal:
                replica.sync(WAIT)
            assert refusal.value.code == "quota"
    until(lambda: listed(small_node, "large") is None)


def test_a_creator_that_stalls_is_named_and_then_replaced(nodes, name, monkeypatch):
    entered, released, log = threading.Event(), threading.Event(), Log()

    def times_out_with_the_cause():
        with pytest.raises(TimeoutError) as raised:
            second.sync(0.05)
        return f"within 0.05 s: another program (pid {os.getpid()} at node" in str(raised.value)

    with log.open(nodes[1], name, save=lambda: entered.set() or (released.wait(WAIT) and b"first")) as first:
        assert entered.wait(WAIT)
        with Log(b"second").open(nodes[2], name) as second:
            until(times_out_with_the_cause, "the cause", 10)
            with monkeypatch.context() as patch:
                patch.setattr(service, "UPLOAD_US", 0)
                second.sync(WAIT)
        released.set()
        first.sync(WAIT)
    assert log.loaded == [b"second"]
