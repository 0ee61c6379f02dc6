"""The files of a key store: what a crash, a damaged disk or a wrong path leaves."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from tests.vsync.key_stores import FULL, PLAIN, STORED
from vsync.cluster.keystore.folder import Folder, StoredNode
from vsync.errors import StateDirectoryError


@pytest.fixture
def folder(tmp_path: Path) -> Folder:
    return Folder(tmp_path)


def test_a_node_without_a_key_store(folder: Folder) -> None:
    assert (folder.exists(), folder.read(), folder.drafts()) == (False, None, [])
    assert not folder.path.exists()


def test_what_is_written_comes_back_and_is_private(folder: Folder) -> None:
    folder.write(STORED._replace(store=PLAIN))
    folder.write(STORED)
    folder.add_draft(PLAIN)
    assert (folder.exists(), folder.read(), STORED.own.name) == (True, STORED, "n2")
    modes = [stat.S_IMODE(path.stat().st_mode) for path in (folder.path, *folder.path.iterdir())]
    assert modes == [0o700, 0o600, 0o600]


def test_each_changed_byte_and_each_missing_end_is_noticed() -> None:
    data = STORED.encode()
    for at in range(len(data)):
        for damaged in data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]:
            with pytest.raises(ValueError, match="checksum"):
                StoredNode.decode(damaged)


def test_the_node_must_be_in_its_list() -> None:
    with pytest.raises(ValueError, match="lacks the node"):
        StoredNode.decode(STORED._replace(node=9).encode())


@pytest.mark.parametrize("data", [b"", STORED.encode()[:-1]], ids=["empty", "short"])
def test_damage_is_not_taken_for_a_new_node(folder: Folder, data: bytes) -> None:
    folder.path.mkdir()
    (folder.path / "present").write_bytes(data)
    with pytest.raises(StateDirectoryError, match=r"present is corrupt.*vsync invite --replace"):
        folder.read()


def test_a_file_that_cannot_be_read(folder: Folder) -> None:
    (folder.path / "present").mkdir(parents=True)
    with pytest.raises(StateDirectoryError, match="present cannot be read"):
        folder.read()


def test_a_write_that_fails_leaves_the_former_file(folder: Folder, monkeypatch: pytest.MonkeyPatch) -> None:
    def full(descriptor: int) -> None:
        raise OSError(28, "No space left on device")

    folder.write(STORED)
    monkeypatch.setattr(os, "fsync", full)
    with pytest.raises(StateDirectoryError, match="cannot be written: No space left"):
        folder.write(STORED._replace(store=PLAIN))
    assert (folder.read(), os.listdir(folder.path)) == (STORED, ["present"])


def test_what_a_crash_has_left_of_a_write_does_not_matter(folder: Folder) -> None:
    folder.path.mkdir()
    for name in "present", f"draft-{FULL.digest.hex()}":
        (folder.path / f".{name}.new").write_bytes(FULL.packed)
    assert (folder.read(), folder.drafts()) == (None, [])
    folder.write(STORED)
    folder.add_draft(FULL)
    assert (folder.read(), folder.drafts(), len(os.listdir(folder.path))) == (STORED, [FULL], 2)


def test_drafts_stay_until_they_are_dropped(folder: Folder) -> None:
    for draft in PLAIN, FULL, FULL:
        folder.add_draft(draft)
    assert sorted(draft.serial for draft in folder.drafts()) == [PLAIN.serial, FULL.serial]
    assert not folder.exists()
    for _ in range(2):
        folder.drop_draft(PLAIN)
        assert folder.drafts() == [FULL]


@pytest.mark.parametrize("data", [b"", FULL.packed[:-1], FULL.packed.replace(b"web", b"wet")], ids=len)
def test_a_damaged_draft_is_left_out_and_can_be_stored_again(folder: Folder, data: bytes) -> None:
    folder.add_draft(FULL)
    (path,) = folder.path.iterdir()
    path.write_bytes(data)
    assert folder.drafts() == []
    folder.add_draft(FULL)
    assert folder.drafts() == [FULL]
