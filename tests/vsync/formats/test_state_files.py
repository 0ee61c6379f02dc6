"""Each old version of a state file means what the newest one does, and only the newest is written."""

from dataclasses import replace

import msgpack
import pytest

from tests.vsync.key_stores import KEY
from vsync.cluster.keystore import sealed
from vsync.cluster.keystore.wishes import Wishes
from vsync.errors import StateDirectoryError
from vsync.formats.state_files import names_in_replicas
from vsync.ring.state_record import StateRecord
from vsync.types.views import RingId

RECORD = StateRecord(11, (), RingId(8, 2), 77)
WISHES = Wishes(("a:7410",), KEY, 3, 60_000, True, "n", ("b:7410",))
SEEDS = ("a:7410",), KEY._secret, 3, 60_000, True, "n", ("b:7410",)


def record_of(version):
    return msgpack.packb((version, *msgpack.unpackb(RECORD.encode())[1:]))


@pytest.mark.parametrize("version", [5, 6, 7, 8])
def test_a_state_record_is_written_again_as_version_8(version):
    assert StateRecord.decode(record_of(version)) == RECORD
    assert RECORD.encode() == record_of(8)


@pytest.mark.parametrize("version", [4, 9, 6.0, 8.0])
def test_a_state_record_of_another_version_is_refused(version):
    with pytest.raises(ValueError, match="unknown form"):
        StateRecord.decode(record_of(version))


def test_the_file_replicas_gives_the_names_in_all_its_lists():
    fields = [("expected", 7)], 11, (), [("recorded", (9, 1, 1)), ("", (0, 0, 0))]
    assert names_in_replicas(msgpack.packb((1, *fields))) == ["expected", "recorded"]
    assert names_in_replicas(msgpack.packb((2, *fields, [("filed", 1)]))) == ["expected", "filed", "recorded"]
    with pytest.raises(ValueError):
        names_in_replicas(msgpack.packb((3, *fields, [])))


@pytest.mark.parametrize(
    ("version", "more", "changes"), [(1, (), {}), (2, (5, KEY._secret), {"voters": 5, "literal": KEY})]
)
def test_old_seeds_let_the_host_vote(tmp_path, version, more, changes):
    sealed.write(tmp_path / "seeds", b"vsync-seeds-%d\n" % version, (*SEEDS, *more))
    assert Wishes.read(tmp_path) == replace(WISHES, **changes)


@pytest.mark.parametrize(("version", "more"), [(1, (0, None)), (2, ()), (3, (0, None)), (4, (0, None, False))])
def test_seeds_with_the_fields_of_another_version_are_refused(tmp_path, version, more):
    sealed.write(tmp_path / "seeds", b"vsync-seeds-%d\n" % version, (*SEEDS, *more))
    with pytest.raises(StateDirectoryError, match="repeat vsync up"):
        Wishes.read(tmp_path)


@pytest.mark.parametrize("files", [7, [7], [[7]], [[]]])
def test_a_file_replicas_with_a_malformed_list_of_snapshot_files_is_corrupt(files):
    with pytest.raises(ValueError):
        names_in_replicas(msgpack.packb((2, [], None, (), [], files)))
