"""How a member decides to begin, import, wait for or resume a state."""

from types import SimpleNamespace

import pytest

from tests.vsync.replicas.files import CLUSTER, EPOCH, position, save
from vsync.replicas.importing import Source, exported
from vsync.replicas.link import NOWHERE, Peer
from vsync.replicas.offers import ASK, TAKE_OVER
from vsync.replicas.origin import RESUME, Origin
from vsync.services.states.extents import Extent

ANSWER = {"exists": False, "lost": "used", "cluster": CLUSTER, "cleared": NOWHERE, "uploading": False}
STORED = {"exists": True, "generation": (5, 1, 1), "index": 3}


def extent(reach):
    return reach and Extent(*reach, reach[1])


class Member:
    def __init__(self, path=None):
        self.told = []
        self.link = SimpleNamespace(peers={}, knows_peers=True, group=SimpleNamespace(name="s"))
        self.link.tell_others = lambda kind, *_: self.told.append(kind)
        self.origin = Origin(self.link, path and Source(path, "s", 0))

    def does(self, resumes=False, own=None, **answer):
        step = self.origin.decide(ANSWER | answer, None, extent(own), resumes)
        return next((field for field, value in step._asdict().items() if value), "stored")

    def meets(self, length):
        self.link.peers[2, length] = Peer(None, 0, (CLUSTER, EPOCH, length, False))

    def hears(self, session, reach):
        self.link.peers[2, session] = Peer(SimpleNamespace(name="", pid=1, node=2), 0, None, makes_offers=True)
        if reach is not ...:
            self.origin.offers.add((2, session), extent(reach))


@pytest.fixture
def member(tmp_path):
    """Its file has the writes up to position 20."""
    return Member(save(tmp_path / "file", position()))


def test_a_state_begins_empty_only_without_any_sign_or_after_its_deletion(member):
    plain = Member()
    assert (plain.does(lost=""), plain.does(), member.does(lost="")) == ("own", "lost", "lost")
    assert member.does(lost="", cleared=(11, 1, 0)) == "own"
    plain.meets(1)
    assert plain.does(lost="") == "lost"


def test_only_resume_imports_a_file_and_only_one_that_is_newer_than_the_stored_state(member):
    assert [member.does(resumes) for resumes in (False, True)] == ["lost", "file"]
    assert [member.does(resumes, **STORED) for resumes in (False, True)] == ["lost", "file"]
    assert member.does(True, **STORED, cleared=(11, 1, 0)) == "stored"


def test_resume_asks_the_member_with_the_newest_file(member):
    member.meets(1)
    assert (member.does(True), member.told) == ("file", [])
    member.meets(2)
    assert (member.does(True), member.told) == ("waits", [RESUME])


def test_an_export_replaces_only_a_missing_state(tmp_path):
    (tmp_path / "file").write_bytes(b"".join(exported("s", CLUSTER, EPOCH, 0, [b"state"], [])))
    member = Member(tmp_path / "file")
    assert (member.does(), member.does(True), member.does(True, **STORED)) == ("lost", "file", "stored")


def test_resume_waits_until_every_member_has_said_which_copy_it_has():
    member = Member()
    member.hears(1, None)
    member.hears(2, ...)
    assert (member.does(True, **STORED), member.told) == ("waits", [ASK])
    member.hears(2, None)
    assert member.does(True, **STORED) == "stored"


@pytest.mark.parametrize(
    ("own", "offered", "step"),
    [
        (None, ((5, 1, 1), 3), "stored"),
        (None, ((4, 1, 1), 9), "stored"),
        (None, ((5, 1, 1), 4), "waits"),
        (None, ((6, 1, 1), 0), "waits"),
        (((5, 1, 1), 4), ((5, 1, 1), 4), "own"),
        (((5, 1, 1), 4), ((5, 1, 1), 5), "waits"),
        (((4, 1, 1), 9), None, "stored"),
    ],
)
def test_resume_takes_the_copy_that_reaches_furthest(own, offered, step):
    member = Member()
    member.hears(1, offered)
    assert (member.does(True, own, **STORED), member.told) == (step, [TAKE_OVER] if step == "waits" else [])


def test_resume_prefers_the_copy_of_a_member_to_an_older_file(member):
    member.hears(1, ((EPOCH[0] + 1, 1, 1), 0))
    assert (member.does(True), member.told) == ("waits", [TAKE_OVER])
