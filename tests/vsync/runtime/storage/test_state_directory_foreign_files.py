"""A state directory may hold files of the user. A node and the commands leave them alone."""

import errno
import os
from pathlib import Path
from types import SimpleNamespace

import pytest

import vsync
from tests.vsync.key_stores import STORED
from tests.vsync.running import alone, wait_for_members
from vsync.cluster.keystore.folder import Folder
from vsync.cluster.setup.place import Place
from vsync.runtime.storage.recordings import KEPT, Recordings
from vsync.runtime.storage.state_directory import delete_node
from vsync.transport.in_memory import MemoryHub

FOREIGN = ("model.saved", "model.saved.new", "groups.saved", "copy-of-dlm.saved", "notes.new", "flight/0-mine.rec")


def put_foreign_files(directory):
    (directory / "flight").mkdir(parents=True, exist_ok=True)
    for name in FOREIGN:
        (directory / name).write_text(name)


def files(directory):
    return {str(path.relative_to(directory)) for path in directory.rglob("*") if path.is_file()}


def test_a_node_deletes_only_its_own_files(tmp_path):
    put_foreign_files(tmp_path)
    (tmp_path / "dlm.saved").write_text("outdated")
    with vsync.Node(config=alone(), state_dir=tmp_path, transport=MemoryHub().transport(1)) as node:
        wait_for_members(node, 1)
        assert not (tmp_path / "dlm.saved").exists()
    delete_node(tmp_path, with_data=True)
    assert files(tmp_path) == {*FOREIGN, "lock"}


def test_only_recordings_of_the_node_are_displaced(tmp_path):
    put_foreign_files(tmp_path)
    recorder = SimpleNamespace(take=lambda: SimpleNamespace(chunks=lambda **about: [b"recording"]))
    written = [Recordings(recorder, tmp_path / "flight").write("stall") for _ in range(KEPT + 1)]
    assert set((tmp_path / "flight").iterdir()) == {*written[1:], tmp_path / "flight/0-mine.rec"}


@pytest.fixture
def place(tmp_path):
    for name in ("state", "state.old"):
        put_foreign_files(tmp_path / name)
    return Place.of(str(tmp_path))


def test_a_new_node_moves_aside_and_deletes_only_the_files_of_former_nodes(place, tmp_path):
    for cluster in ("first", "second", "third"):
        place.write_state(STORED._replace(cluster=cluster))
    for name, cluster in (("state", "third"), ("state.old", "second")):
        assert Folder(tmp_path / name).read().cluster == cluster
        assert files(tmp_path / name) >= set(FOREIGN)


def test_leaving_deletes_only_the_files_of_nodes(place, tmp_path):
    for _ in range(2):
        place.write_state(STORED)
    place.clear()
    assert files(tmp_path / "state") == files(tmp_path / "state.old") == set(FOREIGN)


def test_a_former_node_moves_aside_from_a_link_to_another_disk(place, tmp_path, monkeypatch):
    def rename(source, target, same_disk=os.rename, **options):
        if Path(source).parent != Path(target).parent:
            raise OSError(errno.EXDEV, os.strerror(errno.EXDEV))
        same_disk(source, target, **options)

    place.write_state(STORED._replace(cluster="first"))
    monkeypatch.setattr(os, "rename", rename)
    place.write_state(STORED._replace(cluster="second"))
    assert [Folder(tmp_path / name).read().cluster for name in ("state.old", "state")] == ["first", "second"]
