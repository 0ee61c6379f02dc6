"""The snapshot files of all releases are imported whole."""

import msgpack
import pytest

import vsync
from tests.released.cluster import LIMIT_S, RELEASES, SEVENTH
from tests.released.saved_tables import ENTRIES
from tests.vsync.memory_nodes import Nodes
from vsync.replicas.importing import read

FILES = [
    path
    for release in RELEASES
    for path in sorted(release.glob("managed/snapshots/**/*"))
    if path.is_file() and path.suffix != ".lock"
]
UNSETTLED = SEVENTH / "unsettled.snapshot"


@pytest.fixture
def node(tmp_path):
    with Nodes(tmp_path, 1) as nodes:
        yield nodes[1]


def imported(node, path, version):
    """Return what a member loads and applies, and then what a later member without the file does."""
    name, seen = read(str(path), with_state=True).name, []
    functions = {"apply": seen.append, "save": bytes, "load": seen.append, "version": version}
    with vsync.Replica(node, name, snapshot=path, **functions) as replica:
        with pytest.raises(vsync.StateLost):  # the file need not be the newest one
            replica.sync(LIMIT_S)
        replica.resume(LIMIT_S)
    first = seen.copy()
    with vsync.Replica(node, name, **functions) as replica:
        replica.sync(LIMIT_S)
    assert seen == first * 2
    return name, first


def release_and_name(path):
    return f"{path.relative_to(SEVENTH.parent).parts[0]}-{path.name}"


@pytest.mark.parametrize("path", FILES, ids=release_and_name)
def test_a_stored_file_is_imported_whole(node, path):
    _, (state,) = imported(node, path, 2)
    assert path.read_bytes()[:-32].endswith(msgpack.packb(read(str(path), with_state=True).position) + state)


@pytest.mark.parametrize("path", [path for path in FILES if path.name == "dict-q"], ids=release_and_name)
def test_a_stored_dictionary_is_imported_whole(node, path):
    name = read(str(path), with_state=True).name
    with vsync.ReplicatedDict(node, name, snapshot=path) as shared:
        shared.resume(timeout=LIMIT_S)
    with vsync.ReplicatedDict(node, name) as shared:
        assert shared.copy(timeout=LIMIT_S) == ENTRIES


def test_a_file_with_a_version_queued_writes_and_a_tail_is_imported_whole(node):
    copy = read(str(UNSETTLED), with_state=True).position
    assert (copy.version, *map(bool, (copy.unsettled[2], copy.unsettled[3], copy.tail))) == (3, True, True, True)
    name, parts = imported(node, UNSETTLED, 3)
    assert b",".join(parts).decode() == UNSETTLED.with_suffix(".writes").read_text().strip()
    functions = {"apply": id, "save": bytes, "load": id, "version": 2}
    for options in ({"snapshot": UNSETTLED}, {}):
        with pytest.raises(vsync.OutdatedMember), vsync.Replica(node, name, **functions, **options) as replica:
            replica.sync(LIMIT_S)
