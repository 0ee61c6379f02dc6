"""The table of docs/state-directory.md: each file, with each kind of damage."""

from __future__ import annotations

import zlib
from contextlib import closing

import pytest
from msgpack import packb

from vsync.errors import StateDirectoryError
from vsync.runtime.storage.state_directory import StateDirectory

FILES = "record", "written", "incarnation", "leases"
DAMAGE = {
    "empty": lambda data: b"",
    "cut": lambda data: data[:-1],
    "flipped": lambda data: data.replace(b"\xa1c", b"\xa1b"),
    "zeros": lambda data: bytes(len(data)),
}


def run(path, record=b"last", cluster="c", node=1):
    """Use the directory as a node does. Return the record that was found."""
    with closing(StateDirectory(path, cluster, node)) as state:
        state.former_lease(2_000_000)
        state.write(record)
        return state.record


def refused(path, why):
    for _ in range(2):  # the first attempt must not make the directory look right
        with pytest.raises(StateDirectoryError, match=why):
            run(path)


def repaired(path, name, caplog):
    assert run(path) == run(path) == b"last"
    assert caplog.text.count("state_repaired") == (2 if name == "incarnation" else 1)  # ``stores`` depends on it
    assert str(path / name) in caplog.text


@pytest.mark.parametrize("damage", DAMAGE)
@pytest.mark.parametrize("name", FILES)
def test_a_damaged_file(tmp_path, caplog, name, damage):
    run(tmp_path)
    (tmp_path / name).write_bytes(DAMAGE[damage]((tmp_path / name).read_bytes()))
    if name == "written":
        repaired(tmp_path, name, caplog)
    else:
        refused(tmp_path, f"{name} is (corrupt|old or was wiped)")


@pytest.mark.parametrize("name", FILES)
def test_a_missing_file(tmp_path, caplog, name):
    run(tmp_path)
    (tmp_path / name).unlink()
    if name == "record":
        refused(tmp_path, "record is missing")
    else:
        repaired(tmp_path, name, caplog)


@pytest.mark.parametrize("name", FILES)
def test_an_older_copy_of_a_file(tmp_path, name):
    run(tmp_path, b"first")
    old = (tmp_path / name).read_bytes()
    run(tmp_path)
    (tmp_path / name).write_bytes(old)
    if name == "record":
        refused(tmp_path, "record is old")
    else:
        assert run(tmp_path) == b"last"


@pytest.mark.parametrize("owner", [{"node": 2}, {"cluster": "d"}], ids=["node", "cluster"])
@pytest.mark.parametrize("name", FILES)
def test_a_file_from_elsewhere_is_refused(tmp_path, name, owner):
    run(tmp_path / "own")
    run(tmp_path / "other", **owner)
    (tmp_path / "other" / name).rename(tmp_path / "own" / name)
    refused(tmp_path / "own", "belongs to node")


@pytest.mark.parametrize("body", [b"", packb(1), packb(["c", 1, 8]), packb(["c", 1, b"\xff" * 8])])
@pytest.mark.parametrize("name", ["incarnation", "leases"])
def test_nonsense_with_a_right_checksum_is_refused(tmp_path, name, body):
    run(tmp_path)
    (tmp_path / name).write_bytes(b"vsync-1\n" + len(body).to_bytes(4) + zlib.crc32(body).to_bytes(4) + body)
    refused(tmp_path, f"{name} is corrupt")


def test_a_start_that_wrote_no_record_leaves_a_new_directory(tmp_path, caplog):
    StateDirectory(tmp_path, "c", 1).close()
    assert run(tmp_path) is None
    assert "state_repaired" not in caplog.text
