"""Recordings of the ring and of the lock table under the policy manual."""

from __future__ import annotations

from dlm.protocol.modes import EX
from dlm.table.copies.recording import frame, header
from tests.dlm.replaying import replayed
from tests.manual.desk import Desk
from tests.vsync.recorders import Recorders, runs


def test_a_flight_recording_holds_a_word():
    recorders = Recorders()
    desk = Desk(core_factory=recorders)
    desk.set(1, 1, 2)
    desk.crash(2)
    desk.start(2)  # its first checkpoint has the word
    assert not any(run.failure for run in runs(recorders.recordings()))


def test_a_node_list_without_a_word_keeps_its_text():
    """Flight recordings hold a digest of this text."""
    assert "word" not in repr(Desk(policy="majority").sim[1].core.node_list)


def test_a_recorded_lock_table_knows_who_was_a_guest():
    desk = Desk()
    desk.call(1, "dlm", "space_create", space="disk", fencing=True)
    desk.call(3, "dlm", "space_open", space="disk")
    assert "fence" in desk.call(3, "dlm", "lock", h=1, space="disk", name=b"x", mode=EX)
    rows = [("head", desk.call(1, "dlm", "record"))]
    while piece := desk.call(1, "dlm", "record_read"):
        rows.append(("table", piece))
    desk.crash(3)
    desk.set(1, 1, 2)
    desk.start(3)
    rows += desk.recorded
    run = replayed(header() + b"".join(map(frame, rows)))
    assert not run.problems
    assert run.table.digest() == desk.table(1).digest() == desk.table(2).digest()
