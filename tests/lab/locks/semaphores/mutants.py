"""Bugs on purpose in the rules for semaphores (docs/design/semaphores.md)."""

from __future__ import annotations

from dlm.node.locks.operations import Operations
from dlm.node.locks.parked_locks import ParkedLocks
from dlm.node.restarts.saving import Saving
from dlm.table.grants import permits
from dlm.table.table import Table
from tests.lab.mutant import FIRST, Mutant, episodes

MUTANTS = (
    Mutant("permits: there is one too many", "N1",
        (permits._enter, "< size.permits", "<= size.permits")),
    Mutant("permits: one that is granted after its withdrawal stays", "N1",
        (Operations.permit_chosen, "self._replica.send(Kind.END,", "(lambda *_: None)(Kind.END,")),
    Mutant("permits: a private name counts as free", "N2",
        (permits._shared, "if entry is None:", "if entry is None or entry.placement is PRIVATE:"),
        is_scripted=True),
    Mutant("permits: a taken one becomes private", "N2",
        (Table._review_shared, "permits.anchored_gate(self, key) is None", "True"), is_scripted=True),
    Mutant("permits: the last waiter is served first", "N3",
        (permits._first_waiter, "in gate.waiting", "in reversed(gate.waiting)"), needs=episodes("queue_up")),
    Mutant("permits: that of a failed node is not handed on", "N3",
        (permits.review_all, FIRST, "return")),
    Mutant("permits: an overdue one does not yield to a waiter", "N3",
        (ParkedLocks.run, "modes.add(EX)", "pass"), needs=episodes("strand_holder")),
    Mutant("permits: a waiter of a smaller size holds up the others", "N4",
        (permits._first_waiter, "in gate.waiting", "in gate.waiting[:1]"), needs=episodes("queue_up")),
    Mutant("permits: the anchors are saved", "N6",
        (Saving.pieces, "sum(table.removing_anchors([]))", "pass")),
    Mutant("permits: a restart of all nodes forgets the size", "N7",
        (permits.restore_anchors, FIRST, "return"), needs=episodes("outlast_stop")),
)  # fmt: skip
