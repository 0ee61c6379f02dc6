"""The file ``replicas`` of a state directory is optional: no fault of it stops a node."""

from __future__ import annotations

import os
import threading
from contextlib import closing

import pytest

from tests.vsync.memory_nodes import WAIT
from vsync.errors import StateDirectoryError
from vsync.runtime.storage.state_directory import StateDirectory
from vsync.services.groups.epochs import Knowledge
from vsync.services.groups.last_claims import Claims
from vsync.services.groups.stored import Expected, Stored
from vsync.types.views import RingId

NO_PROCESS = (1 << 22) + 1  # above the limit of Linux
#: A whole file, as a graceful stop writes it. Users have such files, so never change this one.
VERSION_1 = bytes.fromhex(
    "7673796e632d310a00000042397fcd5893a16301c43c95019192a167000c94920c019204029103919292080192040291"
    "96a167930c0105930c0109920203910294930c0105c405636c61696d930c01079102"
)
FILES = (("g", (1 << 48) + (1 << 50) + 7),)
#: The same with these places of snapshot files.
VERSION_2 = bytes.fromhex(
    "7673796e632d310a0000004f5644bcc193a16301c44996029192a167000c94920c01920402910391929208019204029196a1"
    "67930c0105930c0109920203910294930c0105c405636c61696d930c010791029192a167cf0005000000000007"
)


@pytest.fixture
def directory(tmp_path):
    with closing(StateDirectory(tmp_path, "c", 1)) as first:
        first.write(b"record")
    with closing(StateDirectory(tmp_path, "c", 1)) as second:
        yield second


def test_a_replica_whose_process_has_ended_is_not_expected(directory):
    living = [Expected("local", os.getpid()), Expected("remote", 0)]
    directory.store_replicas(Stored([*living, Expected("ended", NO_PROCESS)]).encode())
    directory.close()
    assert directory.former_replicas().expected == living


def test_a_damaged_file_is_ignored(directory, caplog):
    directory.store_replicas(b"\x93\1\2\3")
    directory.close()
    assert directory.former_replicas() == Stored()
    (directory.path / "replicas").write_bytes(b"")
    assert directory.former_replicas() == Stored()
    assert caplog.text.count("state_repaired") == 2


def test_a_failed_write_is_only_logged(directory, caplog):
    (directory.path / "replicas.new").mkdir()
    directory.store_replicas(Stored().encode())
    directory.close()
    assert "replicas_not_stored" in caplog.text


def test_synced_claims_are_on_disk_immediately(directory):
    stored = Stored(claims=Claims(RingId(8, 1), listed=(("g", (8, 1, 5)),)))
    directory.store_replicas(Stored().encode())
    directory.store_replicas(stored.encode(), sync=True)
    assert directory.former_replicas().claims == stored.claims


def test_a_file_that_cannot_be_synced_is_deleted(directory):
    directory.store_replicas(Stored(ring_seq=1).encode(), sync=True)
    (directory.path / "replicas.new").mkdir()
    directory.store_replicas(Stored(ring_seq=2).encode(), sync=True)
    assert not (directory.path / "replicas").exists()


def test_a_file_that_can_be_neither_synced_nor_deleted_is_an_error(directory):
    (directory.path / "replicas").mkdir()
    with pytest.raises(StateDirectoryError, match="replicas cannot be written or deleted"):
        directory.store_replicas(Stored().encode(), sync=True)


def test_a_file_of_version_1_is_read(directory):
    (directory.path / "replicas").write_bytes(VERSION_1)
    expected = Stored(
        [Expected("g", 0)],
        12,
        Knowledge.from_row([(12, 1), (4, 2), [3], [((8, 1), (4, 2))]]),
        [("g", (12, 1, 5), (12, 1, 9), {2, 3}, {2}, ((12, 1, 5), b"claim", (12, 1, 7), [2]))],
    )
    assert directory.former_replicas().encode() == expected.encode()


def test_a_file_of_version_1_is_written_again_as_version_2(directory):
    (directory.path / "replicas").write_bytes(VERSION_1)
    former = directory.former_replicas()
    directory.store_replicas(former._replace(files=FILES).encode())
    directory.close()
    assert (directory.path / "replicas").read_bytes() == VERSION_2
    assert directory.former_replicas() == former._replace(files=FILES)


def test_a_file_of_a_later_version_is_ignored(directory, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr("vsync.services.groups.stored.VERSION", 3)
        directory.store_replicas(Stored(ring_seq=12, files=FILES).encode())
    directory.close()
    assert directory.former_replicas() == Stored()


def test_a_slow_disk_delays_only_the_close_and_gets_the_latest_content(directory, monkeypatch):
    replace, entered, released, writes = directory._replace, threading.Event(), threading.Event(), []

    def slowly(*args, **options):
        entered.set()
        writes.append(released.wait(WAIT))
        replace(*args, **options)

    monkeypatch.setattr(directory, "_replace", slowly)
    for number in range(5):
        directory.store_replicas(Stored(ring_seq=number).encode())
        assert entered.wait(WAIT)
    released.set()
    directory.close()
    assert (writes, directory.former_replicas().ring_seq) == ([True, True], 4)
