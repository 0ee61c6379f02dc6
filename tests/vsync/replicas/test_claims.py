"""The rules for the claims of guarded blocks."""

import pytest

from tests.mutation import fails_with, reverted
from vsync.replicas import claims, writes
from vsync.replicas.claims import Claim, Claims
from vsync.replicas.entries import Entries
from vsync.replicas.values import MISSING

A, B = ("default", b"a"), ("default", b"b")


def stored(found):
    return [block for block, _ in found.save()]


def test_an_equal_token_adds_its_claim_and_a_larger_one_replaces_all():
    found = Claims()
    assert found.claim(b"1", [Claim(*A, 5)]) == found.claim(b"2", [Claim(*A, 5)]) == {}
    assert found.claim(b"3", [Claim("other", b"a", 1)]) == found.claim(b"2", [Claim(*A, 5)]) == {}
    assert (stored(found), len(found)) == ([b"1", b"3", b"2"], 3)
    assert found.claim(b"4", [Claim(*A, 6)]) == {}
    found.release(b"1")
    assert [found.use(block) for block in (b"1", b"2", b"3", b"4")] == [False, False, True, True]


def test_a_smaller_token_replaces_only_the_one_that_has_refused_it():
    found = Claims()
    found.claim(b"1", [Claim(*A, 9)])
    assert found.claim(b"2", [Claim(*A, 5)]) == found.claim(b"2", [Claim(*A, 5, 8)]) == {A: 9}
    assert stored(found) == [b"1"]
    assert (found.claim(b"2", [Claim(*A, 5, 9)]), stored(found)) == ({}, [b"2"])


def test_a_block_has_all_its_claims_or_none():
    found = Claims()
    found.claim(b"1", [Claim(*A, 5), Claim(*B, 5)])
    assert (found.claim(b"2", [Claim(*A, 6), Claim(*B, 4)]), stored(found)) == ({B: 5}, [b"1"])
    assert (found.claim(b"3", [Claim(*B, 6)]), stored(found), len(found)) == ({}, [b"3"], 1)
    found.release(b"3")
    assert vars(found) == vars(Claims())


@fails_with(reverted(Claims.use, "self._blocks.move_to_end(block)", "pass"))
def test_a_member_that_loads_a_checkpoint_evicts_the_same_block(monkeypatch):
    monkeypatch.setattr(claims, "CLAIMS_KEPT", 2)
    one, two = Entries(), Entries()
    for block in b"1", b"2":
        one.apply(writes.claim(block, [Claim("default", block, 1)]))
    assert one.apply(writes.guarded(b"1", writes.CLEAR)) is True
    two.stage()
    two.load(b"".join(one.save()))
    two.publish()
    for entries in one, two:
        entries.apply(writes.claim(b"3", [Claim(*A, 1)]))
        assert entries.apply(writes.guarded(b"2", writes.change("k", 2))) is None
        assert entries.apply(writes.guarded(b"1", writes.change("k", 1))) is False
        assert (entries.copy(), stored(entries.claims)) == ({"k": 1}, [b"3", b"1"])


@pytest.mark.parametrize(
    ("write", "version", "only_removes"),
    [
        (writes.change_if_still("k", None, 1), 0, False),
        (writes.changes({"a": MISSING, "b": MISSING}, 99), 0, True),
        (writes.clear(None), 0, True),
        (writes.clear(""), 1, True),
        (writes.commit({"a": MISSING}, {"b": 1}, 99), 1, True),
        (writes.commit({"a": MISSING, "b": None}, {}, 99), 1, False),
        (writes.claim(b"1", [Claim(*A, 1)]), 1, True),
        (writes.release(b"1"), 1, True),
        (writes.guarded(b"1", writes.change("k", MISSING)), 1, True),
        (writes.guarded(b"1", writes.change("k", None)), 1, False),
    ],
)
def test_which_writes_need_the_new_library_and_which_a_full_dictionary_takes(write, version, only_removes):
    assert (writes.version_of(write), writes.only_removes(write)) == (version, only_removes)
