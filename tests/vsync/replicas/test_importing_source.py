"""Finding and reading the files that ``snapshot`` names."""

import hashlib

import pytest

import vsync
from tests.vsync.replicas.files import CLUSTER, batch, position, save
from vsync.replicas.importing import Source

STEM = f"s-{hashlib.sha256(b's').hexdigest()[:12]}"


def best(path, version=0):
    return Source(path, "s", version).best(CLUSTER, bool)


def test_a_file_is_taken_with_its_queue_its_tail_and_their_version(tmp_path):
    copy = position(has_gap=False, version=1, queued=[batch(20, b"a", b"b")], tail=[batch(21, b"c", version=2)])
    file = best(save(tmp_path / "file", copy), version=2)
    assert (file.state, file.queued, file.version) == (b"state", [b"a", b"b", b"c"], 2)
    with pytest.raises(vsync.OutdatedMember):
        best(tmp_path / "file", version=1)


def test_a_directory_gives_the_newest_intact_file_of_this_state(tmp_path):
    def saved(number, length, **options):
        return save(tmp_path / f"{STEM}.{number}.snapshot", position(10 * length, length=length), **options)

    _, _, used, corrupt = saved(1, 1), saved(2, 2), saved(3, 3, mark=b"used"), saved(4, 4)
    corrupt.write_bytes(corrupt.read_bytes()[:-1] + b"?")
    saved(5, 5, cluster="test/2")
    save(tmp_path / "other.1.snapshot", position(90, length=9))
    assert best(tmp_path).path == str(used)


def test_each_corrupt_byte_and_each_truncation_leaves_a_sign_but_no_state(tmp_path):
    whole = save(path := tmp_path / "file", position()).read_bytes()
    for place in range(len(whole)):
        for data in (whole[: place or 1], whole[:place] + bytes([whole[place] ^ 0x80]) + whole[place + 1 :]):
            path.write_bytes(data)
            source = Source(path, "s", 0)
            assert (source.has_sign, source.best(CLUSTER, bool)) == (True, None)


def test_what_counts_as_a_sign(tmp_path):
    def has_sign():
        return Source(path, "s", 0).has_sign

    path = tmp_path / "file"
    assert (has_sign(), Source(tmp_path, "s", 0).has_sign, list(tmp_path.iterdir())) == (False, False, [])
    path.touch()
    assert not has_sign()
    (tmp_path / "file.lock").write_bytes(bytes(8))
    assert has_sign()
    save(path, None, mark=b"used")  # its program was killed before it had ever saved
    assert has_sign()


def test_a_file_of_another_state_or_a_later_format_is_refused(tmp_path):
    path = save(tmp_path / "file", position(), name="other")
    with pytest.raises(vsync.SnapshotError, match="belongs to the state 'other'"):
        Source(path, "s", 0).rank()
    path.write_bytes(path.read_bytes().replace(b"snapshot 1", b"snapshot 2"))
    with pytest.raises(vsync.SnapshotError, match="format 2"):
        Source(path, "s", 0)
