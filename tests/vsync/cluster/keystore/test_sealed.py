"""The files ``seeds`` and ``pledge``: what a corrupt disk or a later release leaves."""

import stat

import pytest

from tests.vsync.key_stores import KEY, WITH_AUTOPILOT, managed_list
from vsync.cluster.keystore import sealed
from vsync.cluster.keystore.folder import StoredNode
from vsync.cluster.keystore.wishes import Wishes
from vsync.cluster.management.autopilot.greetings import Founding
from vsync.cluster.management.autopilot.seeker import Pledge
from vsync.cluster.seeds.disk import Disk
from vsync.errors import StateDirectoryError

WISHES = Wishes(("a:7410", "b:7410"), KEY, 3, 5000, True, "name", ("c:7410",))
FOUNDING = Founding((b"1", b"2"), StoredNode("sim", 1, managed_list(1, 1), b"", WITH_AUTOPILOT))
PLEDGE = Pledge(b"2", FOUNDING)
READERS = {"seeds": Wishes.read, "pledge": lambda path: Disk(path).read_pledge()}


@pytest.fixture
def state(tmp_path):
    WISHES.write(tmp_path)
    Disk(tmp_path).write_pledge(PLEDGE)
    return tmp_path


def test_what_is_written_comes_back_and_is_private(state):
    assert [read(state) for read in READERS.values()] == [WISHES, PLEDGE]
    assert {stat.S_IMODE(path.stat().st_mode) for path in state.iterdir()} == {0o600}
    assert KEY._secret.decode()[:10] not in f"{WISHES!r} {PLEDGE!r}"


@pytest.mark.parametrize("name", READERS)
def test_each_changed_byte_and_each_missing_end_is_refused(state, name):
    data = (state / name).read_bytes()
    for at in range(len(data)):
        for damaged in data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :]:
            (state / name).write_bytes(damaged)
            with pytest.raises(StateDirectoryError, match=name):
                READERS[name](state)


@pytest.mark.parametrize(
    ("name", "row"),
    [
        ("seeds", ([], KEY._secret, 3, 0, False, "", [])),
        ("seeds", (["a:7410"], KEY._secret, 1000, 0, False, "", [])),
        ("pledge", (b"3", FOUNDING.row, False)),
    ],
)
def test_values_that_this_release_never_writes_are_refused(state, name, row):
    sealed.write(state / name, f"vsync-{name}-1\n".encode(), row)
    with pytest.raises(StateDirectoryError, match=name):
        READERS[name](state)


def test_a_host_whose_pledge_is_lost_or_corrupt_counts_as_a_former_member(state):
    assert not Disk(state).has_been_node()
    (state / "pledge").write_bytes(b"")
    assert Disk(state).has_been_node()
    (state / "pledge").unlink()
    assert Disk(state).has_been_node()
