"""The snapshot files of all releases are imported whole, and with the proofs of the last release."""

import itertools

import msgpack
import pytest

import vsync
from tests.released.cluster import LIMIT_S, RELEASES, SEVENTH
from tests.released.old_program import old_program
from tests.released.saved_tables import ENTRIES
from tests.vsync.memory_nodes import Nodes
from tests.vsync.replicas.files import CLUSTER, END, EPOCH, batch, position, record
from vsync.replicas.importing import Snapshot, _marks, proof_of, read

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
        with pytest.raises(vsync.StateLost):  # these nodes have no proof
            replica.sync(LIMIT_S)
        replica.resume(LIMIT_S)
    first = seen.copy()
    with vsync.Replica(node, name, **functions) as replica:
        replica.sync(LIMIT_S)
    assert seen == first * 2
    return name, first


@pytest.mark.long
@pytest.mark.parametrize("path", FILES, ids=lambda path: f"{path.relative_to(SEVENTH.parent).parts[0]}-{path.name}")
def test_a_stored_file_is_imported_whole(node, path):
    name, (state,) = imported(node, path, 2)
    assert path.read_bytes()[:-32].endswith(msgpack.packb(read(str(path), with_state=True).position) + state)
    if path.name == "dict-q":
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


JUDGE = """
import sys, msgpack
from types import SimpleNamespace as Fields
from vsync.replication.copy import Copy, Machine
from vsync.replication.recovery import Recovery
from vsync.replication.snapshot.file import Condition, Contents
from vsync.replication.snapshot.origin import Origin
from vsync.replication.snapshot.position import Position
from vsync.replication.versions import Versions
def judge(fields, record):
    link = Fields(name=b"me", round="", peers=Fields(others=list))
    copy, position = Copy(link, Machine(id, bytes, id), Versions(link, 0), id), Position(*fields)
    origin = Origin(link, copy)
    origin.start_from("file", 1, Contents(Condition.GOOD, sys.argv[2], position, b""), False)
    recovery = Recovery(link, copy, origin)
    recovery.on_file(position.skipped)
    claim = recovery._proven_claim(Fields(cluster=sys.argv[2], **record))
    return [copy._marks().index(msgpack.unpackb(claim)[1]), msgpack.unpackb(claim)[0]] if claim else None
cases = msgpack.unpackb(open(sys.argv[1], "rb").read(), use_list=False)
"""


@pytest.mark.long
def test_the_proofs_are_those_of_the_last_release(old, tmp_path):
    tail, product = [batch(21, b"x"), batch(22, b"y")], itertools.product
    copies = [
        position(raised=raised, queued=queued, has_gap=has_gap, skipped=skipped, tail=tail[:batches])._replace(
            writers=((), (), 0)
        )
        for raised, queued in (((), ()), ([0], ()), ((), [batch(20)]), ((), [batch(20, b"q")]))
        for has_gap, skipped, batches in product((False, True), (False, True), (0, 2))
    ]
    places = [(8, 1, 3), EPOCH, (9, 1, 20), (9, 1, 25), (9, 1, END), (10, 1, 0), (10, 1, 5), (10, 1, 6)]
    claims = [b"", *(msgpack.packb(("", mark)) for mark in _marks(position(tail=tail))[:2])]
    records = [
        record(epoch=epoch, last_write=write, last_change=change, last_claim=claim, began_with=data)
        for epoch, change, write in itertools.combinations_with_replacement(places, 3)
        for claim, data in product((epoch, (10, 1, 5)), claims if change == epoch else [b""])
    ]
    cases = list(product(copies, records))
    (tmp_path / "cases").write_bytes(msgpack.packb(cases))
    with old_program(old, JUDGE, tmp_path / "cases", CLUSTER) as former:
        expected = former("[judge(*case) for case in cases]")
    assert {proof and proof[0] for proof in expected} == {None, 0, 1, 2}
    assert len({proof[1] for proof in expected if proof}) > 1
    for (copy, known), proof in zip(cases, expected, strict=True):
        assert proof_of(Snapshot("s", CLUSTER, False, copy), CLUSTER, known) == (proof and tuple(proof)), (
            copy,
            known,
        )
