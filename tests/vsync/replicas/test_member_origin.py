"""How a member decides to begin, import, wait for or resume a state."""

from types import SimpleNamespace

import pytest

from tests.vsync.replicas.files import CLUSTER, EPOCH, position, record, save
from vsync.replicas.importing import Source, exported
from vsync.replicas.link import NOWHERE, Peer
from vsync.replicas.member import IMPORTING_S, RESUME, RETURNING_S, Origin

ANSWER = {"exists": False, "lost": "used", "cluster": CLUSTER, "cleared": NOWHERE, "uploading": False}
STORED = {"exists": True, "generation": (5, 1, 1)}


class Member:
    def __init__(self, path=None):
        self.told = []
        self.link = SimpleNamespace(now=0.0, peers={}, tell_others=self.told.append)
        self.origin = Origin(self.link, path and Source(path, "s", 0))

    def does(self, resumes=False, **answer):
        step = self.origin.decide(ANSWER | {"record": record(30)} | answer, None, False, resumes)
        return next((field for field, value in step._asdict().items() if value), "stored")

    def meets(self, length):
        self.link.peers[2, length] = Peer(None, 0, (CLUSTER, EPOCH, length, False), [length])


@pytest.fixture
def member(tmp_path):
    """Its file has the writes up to position 20."""
    return Member(save(tmp_path / "file", position()))


def test_a_state_begins_empty_only_without_any_sign_or_after_its_deletion(member):
    plain = Member()
    assert (plain.does(lost=""), plain.does(), member.does(lost="")) == ("own", "lost", "lost")
    assert member.does(lost="", cleared=(11, 1, 0)) == "own"
    plain.meets(1)
    assert plain.does(lost="") == "waits"


def test_a_proven_file_is_imported_but_replaces_a_stored_state_only_with_resume(member):
    assert member.does(record=record()) == "file"
    assert [member.does(resumes, record=record(), **STORED) for resumes in (False, True)] == ["lost", "file"]
    assert member.does(True, record=record(), **STORED, cleared=(11, 1, 0)) == "stored"


@pytest.mark.parametrize("answer", [{}, STORED], ids=["import", "after a downgrade"])
def test_resume_waits_for_an_expected_file_but_not_forever(member, answer):
    expecting = answer | {"record": record(30, returning=["b"])}
    assert member.does(True, **expecting) == "waits"
    assert member.does(True, **answer, record=record(returning=["b"])) == "file"  # it has a proof
    member.link.now = RETURNING_S
    assert (member.does(**expecting), member.does(True, **expecting)) == ("lost", "file")


def test_a_member_that_comes_late_gets_time_to_import_and_its_file_is_not_awaited(member):
    assert member.does(record=record(30, returning=["b"])) == "waits"
    member.link.now = 60
    member.meets(2)
    assert (member.origin.hints()["files"], member.does()) == ([2], "waits")
    member.link.now += IMPORTING_S
    assert member.does() == "lost"


def test_resume_asks_the_member_with_the_newest_file(member):
    member.meets(1)
    assert (member.does(True), member.told) == ("file", [])
    member.meets(2)
    assert (member.does(True), member.told) == ("waits", [RESUME])


def test_an_export_is_no_use_by_the_former_release_and_replaces_only_a_missing_state(tmp_path):
    (tmp_path / "file").write_bytes(b"".join(exported("s", CLUSTER, EPOCH, 0, [b"state"], [])))
    member = Member(tmp_path / "file")
    assert member.origin.hints()["used"] == []
    assert (member.does(), member.does(True), member.does(True, **STORED)) == ("lost", "file", "stored")
