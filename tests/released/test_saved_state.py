"""Saved lock tables and snapshot files of a release continue with the values that they had before the stop."""

import os
from typing import NamedTuple

import pytest

import vsync
from tests.released.cluster import LIMIT_S, Cluster, saving_releases
from tests.released.saved_tables import check_kept, check_snapshots, continued
from tests.released.stored_hosts import StoredHosts

pytestmark = [pytest.mark.live, saving_releases]


class Stored(NamedTuple):
    """The values that differ between the releases."""

    fences: tuple[
        int, ...
    ]  #: of ``sample/held``, the long name, both holders of ``sample/shared``, and in the vault
    periods: tuple[str, str]  #: when the finished and the unfinished job of the managed cluster ran
    static_period: str
    single_period: str
    single_fence: int


STORED = {
    "74ccb8c2": Stored(
        (406984838906642601, 406984838906642625, 406984838906642673, 406984838906642745, 406984838906642649),
        ("2027-01-01T17:49:17.658989Z", "2027-01-01T17:49:17.864055Z"),
        "2027-01-01T17:48:47.373792Z",
        "2027-01-01T17:49:02.160528Z",
        406984851791544345,
    ),
    "62f31b4c": Stored(
        (407902583223484465, 407902583223484491, 407902583223484543, 407902583223484749, 407902583223484517),
        ("2027-01-04T05:10:55.871935Z", "2027-01-04T05:10:55.930934Z"),
        "2027-01-04T04:58:37.508376Z",
        "2027-01-04T04:23:38.710091Z",
        407890458530807809,
    ),
}


@pytest.fixture
def stored(release):
    return STORED[release.name]


@pytest.fixture
def managed(release):
    """Nodes p and q have the table, and form the first view. Node r has no file, and gets the table from them."""
    with StoredHosts(release) as hosts:
        for node in "pq":
            hosts.start(node)
        hosts.calm_down("pq")
        hosts.start("r")
        hosts.together("pqr")
        yield hosts
        hosts.check_logs()


def test_the_table_of_a_managed_cluster_has_its_kept_locks_values_and_recipes(managed, stored):
    exclusive, long, first, second, in_vault = stored.fences
    kept = {  # by name: the program, the mode and the fencing token of each holder
        "sample/held": [("first", "EX", exclusive)],
        "sample/größe " + "n" * 280: [("first", "EX", long)],
        "sample/shared": [("first", "PR", first), ("second", "PR", second)],
    }
    records = {
        "sample/nightly": f"ran {stored.periods[0]} at node p",
        "sample/mail": f"ran {stored.periods[1]} (unfinished) at node p",
    }
    with continued(managed.url("p"), records) as locks:
        check_kept(locks, kept)
        (vault,) = (space for space in locks.spaces() if space.name == "vault")
        options = vault.uid, vault.permissions, vault.value_limit, vault.lock_delay_ms, vault.answer
        assert options == (0, 0o640, 4096, 7000, "stable")
        if os.geteuid() == 0:  # only root may open it
            with locks.space("vault", create=False) as space:
                check_kept(space, {"sample/held": [("first", "EX", in_vault)]})
        with locks.lock("sample/value", mode="PR", timeout=LIMIT_S) as held:
            assert (held.value, held.value_valid) == (b"\x00\xffversion 41", True)
        with locks.counter("sample/jobs") as counter:
            assert counter.add() == 42
        assert locks.election("sample/leader").leader().identity == "first"
        permits = locks.semaphore("sample/permits", 3)
        with permits.try_acquire():
            assert permits.try_acquire() is None


def test_the_table_of_a_static_cluster_has_its_record_and_its_lockspaces(release, today, stored):
    with Cluster(release) as cluster:
        for node in "ab":
            cluster.start(node, today)
        cluster.calm_down("ab")
        with continued(cluster.url("a"), {"sample/pin": f"ran {stored.static_period} at node b"}) as locks:
            assert sorted(space.name for space in locks.spaces()) == ["default", "second"]
        assert "state_repaired" not in cluster.logs()


def test_the_table_of_a_single_node_has_its_record_and_its_fencing_tokens(release, stored):
    with StoredHosts(release) as hosts:
        hosts.start("single")
        hosts.calm_down(["single"])
        records = {"sample/nightly": f"ran {stored.single_period} at node s"}
        with continued(hosts.url("single"), records) as locks, locks.lock("sample/new", timeout=LIMIT_S) as held:
            assert held.fence > stored.single_fence
        hosts.check_logs()


def test_the_newest_snapshot_continues_after_a_resume(managed):
    managed.start_standby()
    check_snapshots(managed)


def test_a_snapshot_remembers_the_version_of_its_writes(managed):
    managed.start_standby()
    loaded = []
    functions = {"apply": loaded.append, "save": lambda: loaded[0], "load": loaded.append}
    options = functions | {"snapshot": managed.folder / "snapshots/log"}
    with vsync.connect(managed.url("p")) as client:
        with pytest.raises(vsync.OutdatedMember), vsync.Replica(client, "sample/log", version=1, **options) as log:
            log.sync(timeout=LIMIT_S)
        with vsync.Replica(client, "sample/log", version=2, **options) as log:
            log.resume(LIMIT_S)
            assert loaded == [b"one,two"]
        del options["snapshot"]
        with pytest.raises(vsync.OutdatedMember), vsync.Replica(client, "sample/log", version=1, **options) as log:
            log.sync(timeout=LIMIT_S)
