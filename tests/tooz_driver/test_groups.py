"""Groups are on a quorum of disks. An in-memory cluster."""

import pytest

from dlm.testing.clusters import MemoryCluster
from vsync.store.copies import Copy

tooz = pytest.importorskip("tooz.coordination", reason="tooz is not installed: pip install -e '.[tooz-tests]'")
pytestmark = [
    pytest.mark.long,
    pytest.mark.filterwarnings("ignore:Using function/method 'exception_to_unicode"),  # tooz 6.3 calls it
]


@pytest.fixture
def cluster():
    with MemoryCluster() as cluster:
        yield cluster


@pytest.fixture
def at(cluster):
    made = []

    def start(node, **options):
        url = "vsync://" + cluster.url(node).removeprefix("unix://")
        made.append(tooz.get_coordinator(url, node.encode(), **options))
        made[-1].start()
        return made[-1]

    yield start
    for coordinator in made:
        if coordinator.is_started:
            coordinator.stop()


def restart_all(cluster):
    for node in "abc":
        cluster.restart(node)
    cluster.settle()


def test_a_group_without_members_survives_a_restart_and_a_power_cut_until_it_is_deleted(cluster, at):
    a = at("a")
    for group in b"g", b"deleted":
        a.create_group(group).get()
    a.delete_group(b"deleted").get()
    a.stop()
    cluster.stop("a")
    cluster.restart("a")
    cluster.settle()
    b = at("b")
    assert b.get_groups().get() == [b"g"]
    b.stop()
    cluster.cut_power()
    restart_all(cluster)
    assert at("c").get_groups().get() == [b"g"]


def test_after_a_loss_of_most_disks_no_answer_about_a_group_is_given(cluster, at):
    (a := at("a")).create_group(b"g").get()
    a.stop()
    cluster.cut_power()
    for node in "ab":
        cluster._hosts[node].copies["facts"] = Copy(is_new=False)
    restart_all(cluster)
    b = at("b")
    calls = [b.create_group, b.join_group, b.get_members, b.delete_group, lambda group: b.get_groups()]
    for call in calls:
        for group in b"g", b"perhaps lost":
            with pytest.raises(tooz.ToozError, match="vsync recover"):
                call(group).get()
    assert b.get_lock(b"x").acquire(30)


def test_without_a_quorum_of_disks_members_and_locks_work_and_no_new_group_is_shown(cluster, at):
    a, b = at("a", timeout=2), at("b", timeout=2)
    a.create_group(b"g").get()
    with cluster._control():
        for node in "bc":
            cluster._hosts[node]._write_rows = lambda write: None
    for call in lambda: a.create_group(b"new"), b.get_groups:
        with pytest.raises(tooz.ToozError, match="disks of nodes b, c"):
            call().get()
    b.join_group_create(b"g")
    assert a.get_members(b"g").get() == {b"b"}
    assert b.get_lock(b"x").acquire(30)
