"""Saved lock tables and snapshot files of a release continue with the values that they had before the stop."""

import os
from contextlib import contextmanager

import pytest

import dlm
import vsync
from tests.released.cluster import LIMIT_S, Cluster, saving_releases
from tests.released.stored_hosts import StoredHosts
from tests.waiting import until

pytestmark = [pytest.mark.live, pytest.mark.long, pytest.mark.timing, saving_releases]  # the timers are stored

#: By name: the program, the mode and the fencing token of each holder.
KEPT = {
    "sample/held": [("first", "EX", 406984838906642601)],
    "sample/größe " + "n" * 280: [("first", "EX", 406984838906642625)],
    "sample/shared": [("first", "PR", 406984838906642673), ("second", "PR", 406984838906642745)],
}
KEPT_IN_VAULT = {"sample/held": [("first", "EX", 406984838906642649)]}
ENTRIES = {"text": "größe", b"\x00\xff": b"\xfe", 7: [1, 2.5, None, True, {"k": "v"}], "last": "q"}


@pytest.fixture
def managed(release):
    """Nodes p and q have the table, and form the first view. Node r has no file, and gets the table from them."""
    with StoredHosts(release) as hosts:
        for node in "pq":
            hosts.start(node)
        hosts.together("pq")
        hosts.start("r")
        hosts.together("pqr")
        yield hosts
        hosts.check_logs()


@contextmanager
def continued(url, records):
    """Yield a client, after checking that the saved table has continued with these records of periodic jobs."""
    with vsync.connect(url) as client:
        origin = until(lambda: client.status()["services"]["dlm"]["table_origin"], "a lock table")
    assert origin["code"] == "saved", origin
    with dlm.connect(url) as locks:
        locks.acquire("sample/new", timeout=LIMIT_S).release(wait=True)
        for name, record in records.items():
            info = locks.show(name, fresh=True)
            assert (info.value, [each.pinned for each in info.holders]) == (record, [True])
        yield locks


def check_kept(locks, stored):
    for name, holders in stored.items():
        found = locks.show(name, fresh=True).holders
        assert sorted((each.program, each.mode.name, each.fence) for each in found if each.kept) == holders
        assert locks.try_lock(name) is None


def test_the_table_of_a_managed_cluster_has_its_kept_locks_values_and_recipes(managed):
    records = {
        "sample/nightly": b"ran 2027-01-01T17:49:17.658989Z at node p",
        "sample/mail": b"ran 2027-01-01T17:49:17.864055Z (unfinished) at node p",
    }
    with continued(managed.url("p"), records) as locks:
        check_kept(locks, KEPT)
        (vault,) = (space for space in locks.spaces() if space.name == "vault")
        options = vault.uid, vault.permissions, vault.value_limit, vault.lock_delay_ms, vault.answer
        assert options == (0, 0o640, 4096, 7000, "stable")
        if os.geteuid() == 0:  # only root may open it
            with locks.space("vault", create=False) as space:
                check_kept(space, KEPT_IN_VAULT)
        with locks.lock("sample/value", mode="PR", timeout=LIMIT_S) as held:
            assert (held.value, held.value_valid) == (b"\x00\xffversion 41", True)
        with locks.counter("sample/jobs") as counter:
            assert counter.add() == 42
        assert locks.election("sample/leader").leader().identity == "first"
        permits = locks.semaphore("sample/permits", 3)
        with permits.try_acquire():
            assert permits.try_acquire() is None


def test_the_table_of_a_static_cluster_has_its_record_and_its_lockspaces(release, today):
    with Cluster(release) as cluster:
        for node in "ab":
            cluster.start(node, today)
        cluster.together("ab")
        with continued(cluster.url("a"), {"sample/pin": b"ran 2027-01-01T17:48:47.373792Z at node b"}) as locks:
            assert sorted(space.name for space in locks.spaces()) == ["default", "second"]
        assert "state_repaired" not in cluster.logs()


def test_the_table_of_a_single_node_has_its_record_and_its_fencing_tokens(release):
    with StoredHosts(release) as hosts:
        hosts.start("single")
        hosts.together(["single"])
        records = {"sample/nightly": b"ran 2027-01-01T17:49:02.160528Z at node s"}
        with continued(hosts.url("single"), records) as locks, locks.lock("sample/new", timeout=LIMIT_S) as held:
            assert held.fence > 406984851791544345
        hosts.check_logs()


def test_an_older_snapshot_waits_for_the_newest_one(managed):
    """Only the files ``replicas`` of the nodes say that there is a newer one."""
    snapshots = managed.folder / "snapshots"
    with (
        vsync.connect(managed.url("p")) as p,
        vsync.connect(managed.url("q")) as q,
        vsync.ReplicatedDict(p, "sample/dict", snapshot=snapshots / "dict-p") as older,
    ):
        with pytest.raises(TimeoutError):
            older.copy(timeout=2)
        with vsync.ReplicatedDict(q, "sample/dict", snapshot=snapshots / "dict-q") as newest:
            for each in (newest, older):
                assert (each.copy(timeout=LIMIT_S), each.generation) == (ENTRIES, "1.5a5e68e:2359296")


def test_a_snapshot_remembers_the_version_of_its_writes(managed):
    loaded = []
    functions = {"apply": loaded.append, "save": lambda: loaded[0], "load": loaded.append}
    options = functions | {"snapshot": managed.folder / "snapshots/log"}
    with vsync.connect(managed.url("p")) as client:
        with pytest.raises(vsync.OutdatedMember), vsync.Replica(client, "sample/log", version=1, **options) as log:
            log.sync(timeout=LIMIT_S)
        with vsync.Replica(client, "sample/log", version=2, **options) as log:
            log.sync(timeout=LIMIT_S)
            assert (loaded, log.generation) == ([b"one,two"], "1.5a5e68e:3932160")
