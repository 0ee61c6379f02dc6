"""How a member reads the state: at its start, when it is slow, and when a checkpoint cannot be loaded."""

import pytest

import vsync
from tests.vsync.memory_nodes import WAIT
from tests.vsync.replicas.programs import Log, blocked, calls_of, listed, member_of, wait_for_checkpoint
from tests.waiting import until
from vsync import MISSING, ReplicatedDict
from vsync.replicas import admin
from vsync.services.states import catalog, quotas, service


@pytest.fixture
def short_log(monkeypatch):
    monkeypatch.setattr(quotas, "LEAST_LOG", 1000)
    monkeypatch.setattr(catalog, "TAIL_BYTES", 300)


def discard(node, name):
    with vsync.connect(node) as client:
        admin.ask(client, "discard", {"group": name}, WAIT)


@pytest.mark.parametrize("blocks", [1, 100], ids=["several plans", "one plan"])
def test_a_new_dictionary_reports_its_entries_and_not_their_history(nodes, name, monkeypatch, blocks):
    monkeypatch.setattr(service, "BLOCKS_AT_ONCE", blocks)
    monkeypatch.setattr(catalog, "TAIL_BYTES", 100)
    changes = []
    with ReplicatedDict(nodes[1], name) as one:
        for number in range(10):
            one.update(job=number, done=number)
        del one["job"]
    with ReplicatedDict(nodes[2], name, on_change=lambda *change: changes.append(change)) as two:
        two["done"] = 10
    assert changes == [("done", MISSING, 9), ("done", 9, 10)]


def test_a_dictionary_does_not_go_back_in_time_when_a_checkpoint_is_discarded(nodes, name, short_log):
    changes = []
    with ReplicatedDict(nodes[1], name, on_change=lambda key, *_: changes.append(key)) as shared:
        shared["large"] = bytes(1000)
        until(lambda: listed(nodes[1], name)["checkpoints"] == 2)
        discard(nodes[2], name)
        shared["small"] = 1
    assert changes == ["large", "small"]


def test_a_slow_member_is_sent_only_its_credit_and_delays_nobody(nodes, name, monkeypatch):
    monkeypatch.setattr(service, "CREDIT_BYTES", 5000)
    log = Log()
    with Log().open(nodes[1], name) as fast, log.open(nodes[1], name) as slow:
        slow.sync(WAIT)
        with blocked(slow):
            for number in range(30):
                fast.write(bytes([number]) * 1000, WAIT)
            assert calls_of(slow).group._events.qsize() < 15
        assert slow.write(b".", WAIT) == 30_001
    assert (log.text, log.loaded) == (b"".join(bytes([number]) * 1000 for number in range(30)) + b".", [b""])


def test_a_write_that_a_slow_member_finds_in_a_checkpoint_has_lost_its_result(nodes, name, short_log, monkeypatch):
    log = Log()
    with Log().open(nodes[1], name) as fast, log.open(nodes[1], name) as slow:
        slow.sync(WAIT)
        group = calls_of(slow).group
        monkeypatch.setattr(group, "_on_state_push", lambda *_: None)
        future = slow.submit(b"mine")
        until(lambda: member_of(fast).applier.index)
        with blocked(slow):
            for size in 1000, 2000, 4000:
                total = fast.write(bytes(size), WAIT)
                wait_for_checkpoint(fast)
            monkeypatch.delattr(group, "_on_state_push")
            group._on_state_push("reset", {})
        assert type(future.exception(WAIT)) is vsync.ResultLost
        assert slow.write(b".", WAIT) == total + 1
    assert (log.text.count(b"mine"), slow.handed_over) == (1, True)


def test_a_member_that_cannot_load_the_newest_checkpoint_uses_the_previous_one(nodes, name, short_log, caplog):
    log, writer = Log(), Log()

    def load(state):
        log.load(state if state != b"garbage" else 1 / 0)

    with writer.open(nodes[1], name, save=lambda: writer.text and b"garbage") as faulty:
        faulty.write(bytes(1000), WAIT)
    with log.open(nodes[2], name, load=load) as replica:
        replica.sync(WAIT)
    assert log.text == bytes(1000)
    assert "cannot be loaded (ZeroDivisionError" in caplog.text


def test_a_member_that_can_load_no_checkpoint_stops(nodes, name):
    with Log().open(nodes[1], name, load=lambda _: 1 / 0) as replica, pytest.raises(vsync.VsyncError) as raised:
        replica.sync(WAIT)
    assert type(raised.value.__cause__) is ZeroDivisionError


def test_discarding_a_wrong_checkpoint_repairs_the_members_that_have_loaded_it(nodes, name, short_log):
    log, writer = Log(), Log()
    with writer.open(nodes[1], name, save=lambda: writer.text[:10]) as faulty:
        faulty.write(bytes(1000), WAIT)
    with log.open(nodes[2], name) as replica:
        replica.sync(WAIT)
        assert len(log.text) == 10
        discard(nodes[3], name)
        replica.sync(WAIT)
        assert len(log.text) == 1000
        with pytest.raises(vsync.RequestFailed) as refusal:
            discard(nodes[3], name)
        assert refusal.value.code == "invalid"
