"""The stored keep time of a single node on a bad disk, and the end of an embedded node's lock."""

import errno
import os
import threading
from contextlib import closing, suppress

import pytest

import dlm
import vsync
from tests.dlm.keeping import KEEP_S, KeepStage
from tests.lab.ring.simulator.host import SESSION
from tests.waiting import until
from vsync.runtime.storage import reserve
from vsync.runtime.storage.state_directory import StateDirectory
from vsync.testing.local_cluster import LocalCluster


def crash_and_grant(stage, holder, held, keep_file):
    holder.cut_off()
    stage.crash(1)
    stage.cluster[1].keep = keep_file
    stage.start(1)
    assert stage.result(stage.waiter(1)).valid
    assert not held.valid


def test_a_missing_file_counts_as_the_agreed_keep_time():
    stage = KeepStage(nodes=1)
    stage.cluster[1].request(
        SESSION, 0, "nodes", "configure", {"settings": {"timing.keep_ms": round(3000 * KEEP_S)}}
    )
    stage.until(lambda: stage.locks.lockers[1].replica.keep.setting == round(3e6 * KEEP_S))
    crash_and_grant(stage, *stage.holder(), None)


def test_the_keep_time_is_stored_after_a_change_of_the_working_directory(tmp_path, monkeypatch):
    for node in 1, 2:
        (tmp_path / str(node)).mkdir()
    with closing(StateDirectory(tmp_path / "2" / "state", "c", 2)) as other:
        other.store_keep(0)
    monkeypatch.chdir(tmp_path / "1")
    with closing(StateDirectory("state", "c", 1)) as own:
        own.store_keep(0)
        monkeypatch.chdir(tmp_path / "2")
        own.store_keep(10)
        monkeypatch.chdir(tmp_path / "1")
        assert own.former_keep() == 10


def test_a_full_copy_on_write_disk_releases_the_reserve(tmp_path, monkeypatch):
    def sync(descriptor):
        if (tmp_path / reserve.FILE).exists():
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with closing(StateDirectory(tmp_path, "c", 1)) as directory:
        directory.store_keep(0)
        (tmp_path / reserve.FILE).touch()
        monkeypatch.setattr(os, "fdatasync", sync)
        monkeypatch.setattr(os, "fsync", sync)
        directory.store_keep(10)
        assert directory.former_keep() == 10


@pytest.fixture
def single():
    """An embedded node, which also has a socket."""
    with (
        closing(LocalCluster(1, timing={"lease_ms": 2000, "keep_ms": 100})) as cluster,
        vsync.Node(config=cluster["a"].config, socket=cluster["a"].socket) as node,
    ):
        yield node, cluster["a"].url


@pytest.mark.live
@pytest.mark.parametrize("fault", ["hung", "read-only"])
def test_ordinary_locks_continue_on_a_bad_disk(single, monkeypatch, fault):
    recovered = threading.Event()

    def sync(descriptor):
        if fault == "read-only":
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        recovered.wait(60)

    with dlm.Client(single[1]) as client, dlm.Client(single[1], keep=False) as other:
        ordinary = other.acquire("ordinary")
        until(lambda: not single[0]._running._core.by_name["dlm"].replica.keep.longest)
        monkeypatch.setattr(os, "fdatasync", sync)
        monkeypatch.setattr(os, "fsync", sync)
        with suppress(dlm.DLMError):
            client.acquire("kept", keep=True, timeout=0.1).release()
        other.acquire("another", timeout=30).release()
        recovered.set()
        assert ordinary.valid


@pytest.mark.live
def test_a_lock_of_an_embedded_node_that_stops_is_lost_for_that_reason(single):
    with closing(dlm.Client(single[0])) as client:
        held = client.acquire("r")
        until(held._record.may_resume_late)
        single[0].stop()
        assert held.lost.reason == "leaving"
