"""A saved table is loaded only if it is the one that its node has announced to the others (M19)."""

import pytest

from dlm.table.copies.saved_table import SavedTable, table_pieces
from dlm.table.snapshot import Damage, digest
from dlm.table.table import Table
from tests.dlm.keeping import KeepStage
from tests.mutation import fails_with, reverted

NO_CHECK = reverted(SavedTable.load, 'raise Damage("the saved table does not match its header")', "pass")


def loaded(*pieces):
    table = Table(1)
    list(SavedTable(b"".join(pieces)).load(table))
    return table


@fails_with(NO_CHECK, raises=pytest.fail.Exception)
@pytest.mark.parametrize("fault", ["truncated", "other position", "other view"])
def test_a_table_that_does_not_match_its_header_is_not_loaded(fault):
    stage = KeepStage(nodes=1)
    stage.holder(remote=False)
    table = stage.locks.lockers[1].table
    header, *pieces = table_pieces(table, 0)
    snapshot = b"".join(pieces)
    assert digest(loaded(header, snapshot)) == digest(table)
    if fault == "truncated":
        snapshot = snapshot[:-1]
    elif fault == "other position":
        table.applied += 1
    else:
        table.ring = table.ring._replace(seq=table.ring.seq + 1)
    with pytest.raises(Damage):
        loaded(next(table_pieces(table, 0)), snapshot)


def test_a_goodbye_changes_neither_the_table_nor_its_summary():
    stage = KeepStage(nodes=1)
    stage.holder(remote=False)
    table = stage.locks.lockers[1].table
    header, *pieces = table_pieces(table, 0, has_goodbye=True)
    saved, plain = SavedTable(b"".join([header, *pieces])), SavedTable(b"".join(table_pieces(table, 0)))
    assert (saved.has_goodbye, plain.has_goodbye) == (True, False)
    assert saved.summary == plain.summary
    assert digest(loaded(header, *pieces)) == digest(table)
