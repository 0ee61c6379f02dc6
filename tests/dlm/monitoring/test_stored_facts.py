"""What ``vsync`` can do with facts through the extension, against a cluster in memory."""

from __future__ import annotations

import json
import os
from types import SimpleNamespace

import pytest

import dlm
import vsync
from dlm.protocol.fact_rows import PORTION_ROWS, PinRow, packed
from dlm.table.facts import DOUBT, LINEAGE
from dlm.testing.clusters.memory import MemoryCluster
from vsync.errors import RequestFailed, VsyncError
from vsync.monitoring.extension import load_extension
from vsync.store.copies import DISKS_LOST, Copy

FACTS = load_extension().facts()
WAIT_S = 60
ME, OTHER = os.geteuid(), os.geteuid() + 1
KEY = FACTS.key_for("counter", "n")


@pytest.fixture
def cluster():
    with MemoryCluster() as cluster:
        yield cluster


@pytest.fixture
def operator(cluster):
    with vsync.connect(cluster.url("a")) as client:
        yield client


def rows_of(cluster, node="a"):
    with cluster._mutex:
        return dict(cluster._hosts[node].core.by_name["dlm"].table.facts.rows)


def counter(value, key=KEY):
    return {key: FACTS.counter_row(key, value, None, ME)}


def codes(refused):
    return {key: each.code for key, each in refused.items()}


def test_a_backup_returns_after_a_loss_with_a_counter_that_the_operator_has_advanced(cluster):
    locks = cluster.connect(space="shop")
    assert locks.counter("orders").add(7) == 7
    assert locks.once_per("report", 1e7, lambda held: None)
    backup = rows_of(cluster)
    locks.close()
    items = list(FACTS.describe(backup))
    assert [item[1:5] for item in items] == [
        ("lockspace", "default", "default", 0),
        ("lockspace", "shop", "shop", ME),
        ("counter", "shop", "orders", ME),
        ("job", "shop", "report", ME),
    ]
    assert [FACTS.key_for(item.kind, item.name, item.space) for item in items] == [item.key for item in items]
    assert json.loads(json.dumps(items[2][1:]))[-1] == "7"

    for node in cluster.nodes:
        cluster.kill(node)
    for host in cluster._hosts.values():
        host.copies[FACTS.STORE] = Copy(is_new=False)
    for node in cluster.nodes:
        cluster.restart(node)
    cluster.settle()
    assert (bool(FACTS.doubt(rows_of(cluster))), FACTS.doubt(backup)) == (True, "")
    assert [item.name for item in FACTS.describe(rows_of(cluster))] == ["default"]

    key = items[2].key
    chosen = backup | {key: FACTS.counter_row(key, 1000, backup[key], OTHER)}
    with vsync.connect(cluster.url("b")) as operator:
        assert FACTS.install(operator, chosen, WAIT_S) == {}
        assert FACTS.doubt(rows_of(cluster))
        assert [FACTS.end_doubt(operator, WAIT_S) for _ in range(2)] == [True, False]
    assert (rows := rows_of(cluster)) == chosen | {LINEAGE: rows[LINEAGE]}
    locks = cluster.connect("c", space="shop")
    assert locks.counter("orders").add() == 1001
    assert not locks.once_per("report", 1e7, lambda held: None)


def test_a_cached_lock_is_taken_back_and_an_owner_changes(cluster, operator):
    locks = cluster.connect("b")
    locks.acquire("n/counter", cache=True).release()
    assert FACTS.install(operator, counter(5), WAIT_S) == {}
    assert locks.counter("n").add() == 6
    assert FACTS.install(operator, {KEY: FACTS.with_owner(KEY, rows_of(cluster)[KEY], OTHER)}, WAIT_S) == {}
    assert [item[4:] for item in FACTS.describe(rows_of(cluster)) if item.key == KEY] == [(OTHER, "6")]
    with pytest.raises(dlm.PermissionDenied):
        locks.counter("n").add()


def test_only_the_rows_that_cannot_be_installed_are_refused(cluster, operator):
    job, inside = FACTS.key_for("job", "report"), FACTS.key_for("counter", "n", "s")
    cluster.connect("b", space="s")
    rows = {job: None, b"s": b"corrupt", DOUBT: packed(PinRow(0, DISKS_LOST.encode()))}
    found = []

    def while_running(held):
        found.append(FACTS.install(operator, rows | counter(5) | counter(6, inside), 0.05))

    assert cluster.connect("b").once_per("report", 1e7, while_running)
    assert codes(found[0]) == {job: "busy", b"s": "invalid", inside: "no_space"}
    assert rows_of(cluster).keys() == {b"default", b"s", job, KEY}
    assert [item.kind for item in FACTS.describe({b"s": b"corrupt"})] == ["invalid"]


@pytest.mark.parametrize("count", [PORTION_ROWS + 1, pytest.param(20_000, marks=pytest.mark.long)])
def test_many_rows_travel_in_portions_between_which_locks_are_granted(cluster, operator, count):
    keys = [FACTS.key_for("counter", f"n{number}") for number in range(count)]
    rows, locks, progress = {key: counter(1, key)[key] for key in keys}, cluster.connect("b"), []

    def on_progress(done):
        progress.append(done)
        locks.acquire(f"r{done}", timeout=WAIT_S).release()

    assert FACTS.install(operator, rows, WAIT_S, on_progress) == {}
    assert progress == [*range(PORTION_ROWS, count, PORTION_ROWS), count]
    assert rows.items() <= rows_of(cluster, "c").items()


def replying(*replies):
    """Return a client that gets these replies, and the arguments of its requests."""
    asked, left = [], list(replies)

    def call(service, verb, args, timeout):
        asked.append(args)
        if isinstance(reply := left.pop(0), Exception):
            raise reply
        return reply

    return SimpleNamespace(node="a", channel=SimpleNamespace(welcome={"services": ["dlm"]}, call=call)), asked


def test_only_a_request_that_may_have_taken_effect_is_marked_as_a_repetition():
    client, asked = replying({"retry": "view"}, RequestFailed("lost"), {"retry": "disks"}, {"refused": []})
    assert FACTS.install(client, counter(1), WAIT_S) == {}
    assert [args["repeat"] for args in asked] == [False, False, True, True]


@pytest.mark.parametrize(
    ("reply", "code"),
    [(TimeoutError(), None), ({"retry": "view"}, None), (RequestFailed("unknown_verb"), "older_node")],
)
def test_a_cluster_that_does_not_install_raises(reply, code):
    with pytest.raises(VsyncError) as caught:
        FACTS.install(replying(reply)[0], counter(1), 0)
    assert getattr(caught.value, "code", None) == code


@pytest.mark.parametrize("named", [("job", ""), ("counter", "n" * 293), ("job", "j", "a\0b"), ("group", "g")])
def test_an_impossible_name_has_no_key(named):
    with pytest.raises(ValueError, match=r"must have|can be named"):
        FACTS.key_for(*named)
