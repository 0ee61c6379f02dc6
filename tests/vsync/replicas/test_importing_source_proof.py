"""Each proof, and what defeats it. ``tests/released/test_snapshots.py`` compares them with those of 0.6.0."""

import msgpack
import pytest

from tests.vsync.replicas.files import CLUSTER, END, EPOCH, batch, position, record, save
from vsync.replicas.importing import Snapshot, Source, _marks, proof_of

TAIL = [batch(21, b"x"), batch(22, b"y")]
NEXT = 10, 1, 5


def next_epoch(shared, written=NEXT):
    claim = msgpack.packb(("1.9:10", _marks(position(tail=TAIL))[shared]))
    return record(epoch=NEXT, last_write=written, last_change=NEXT, last_claim=NEXT, began_with=claim)


CASES = {
    "the last write, without the tail": (position(tail=TAIL), record(), 0),
    "a later write": (position(), record(21), None),
    "a gap within the last message": (position(skipped=True), record(), None),
    "the whole ring, with the tail": (position(has_gap=False, tail=TAIL), record(END), 2),
    "a claim in a later ring": (position(has_gap=False), record(END, last_claim=NEXT), None),
    "only a verdict is missing": (position(), record(21, last_change=(9, 1, 20)), 0),
    "the verdict on an exception": (position(raised=[0]), record(21, last_change=(9, 1, 20)), None),
    "the verdict on a queued write": (position(queued=TAIL), record(21, last_change=(9, 1, 20)), None),
    "an epoch that began with a part of the tail": (position(tail=TAIL), next_epoch(1), 1),
    "an epoch that began with another copy": (position(), next_epoch(1), None),
    "a verdict in that epoch": (position(tail=TAIL), next_epoch(0, (10, 1, 6)), 0),
    "a verdict on the tail in that epoch": (position(tail=TAIL), next_epoch(1, (10, 1, 6)), None),
    "a record that may have missed an epoch": (position(has_gap=False), record(last_write=NEXT), None),
    "nodes from a backup": (position()._replace(seen="1.a:1"), record(), None),
    "no record": (position(), record(epoch=(0, 0, 0), last_write=None), None),
}


@pytest.mark.parametrize("case", CASES)
def test_how_much_of_the_tail_is_proven(case):
    copy, known, batches = CASES[case]
    proof = proof_of(Snapshot("s", CLUSTER, False, copy), CLUSTER, known)
    assert (proof and proof.tail) == batches


@pytest.mark.parametrize("change", [{"is_used": True}, {"cluster": "test/2"}, {"position": None}], ids=str)
def test_a_used_foreign_or_empty_file_has_no_proof(change):
    file = Snapshot("s", CLUSTER, False, position(epoch=EPOCH))
    assert [proof_of(each, CLUSTER, record()) for each in (file, file._replace(**change))] == [(0, "1.9:10"), None]


@pytest.mark.parametrize(("claimed", "generation"), [("1.9:10", "1.9:10"), ("1.a:2", "1.a:2"), ("", "1.a:5")])
def test_a_file_from_before_a_resume_does_not_bring_its_generation_back(claimed, generation, tmp_path):
    """The newest epoch began with an equal copy, perhaps after a program had accepted the loss of later writes."""
    known = next_epoch(0) | {"began_with": msgpack.packb((claimed, _marks(position())[0]))}
    file = Source(save(tmp_path / "file", position()), "s", 0).proven({"cluster": CLUSTER, "record": known})
    assert file.generation == generation
