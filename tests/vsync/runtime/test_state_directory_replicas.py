"""The file ``replicas`` of a state directory is optional: no fault of it stops a node."""

from __future__ import annotations

import os
from contextlib import closing

import pytest

from vsync.runtime.state_directory import StateDirectory
from vsync.services.groups.stored import Expected, Stored

NO_PROCESS = (1 << 22) + 1  # above the limit of Linux


@pytest.fixture
def directory(tmp_path):
    with closing(StateDirectory(tmp_path, "c", 1)) as first:
        first.write(b"record")
    with closing(StateDirectory(tmp_path, "c", 1)) as second:
        yield second


def test_a_replica_whose_process_has_ended_is_not_expected(directory):
    living = [Expected("local", os.getpid()), Expected("remote", 0)]
    directory.store_replicas(Stored([*living, Expected("ended", NO_PROCESS)]).encode())
    assert directory.former_replicas().expected == living


def test_a_damaged_file_is_ignored(directory, caplog):
    directory.store_replicas(b"\x93\1\2\3")
    assert directory.former_replicas() == Stored()
    (directory.path / "replicas").write_bytes(b"")
    assert directory.former_replicas() == Stored()
    assert caplog.text.count("state_repaired") == 2


def test_a_failed_write_is_only_logged(directory, caplog):
    (directory.path / "replicas.new").mkdir()
    directory.store_replicas(Stored().encode())
    assert "replicas_not_stored" in caplog.text
