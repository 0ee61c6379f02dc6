"""The ledger of replicated states notices each kind of violation."""

import pytest

from tests.lab.ring.states.ledger import Ledger
from vsync.testing.evs_views import Violation

OLD, FIRST, NEXT = "1.1:1", "1.2:4", "1.3:4"


@pytest.fixture
def ledger():
    """After the confirmed write 5."""
    ledger = Ledger("name")
    ledger.answered("a", ledger.known(), FIRST, [1, 5], 5)
    return ledger


@pytest.mark.parametrize(
    ("rule", "permits", "generation", "copy", "write"),
    [
        ("ORDER", 0, FIRST, [1, 6], 6),
        ("ONCE", 0, FIRST, [1, 5, 6, 5], 0),
        ("STALE", 0, FIRST, [1], 0),
        ("STALE", 1, OLD, [2], 0),
        ("RESULT", 0, FIRST, [1, 5], 6),
        ("RESULT", 0, FIRST, [1, -5], 0),
        ("EMPTY", 0, NEXT, [2], 0),
    ],
)
def test_a_wrong_answer(ledger, rule, permits, generation, copy, write):
    ledger.permits += permits
    with pytest.raises(Violation, match=f"STATE-{rule}"):
        ledger.answered("b", ledger.known(), generation, copy, write)


def test_a_deletion_ends_a_generation_and_permits_the_next(ledger):
    ledger.permits += 1
    ledger.deleted(before := ledger.known())
    ledger.answered("b", before, FIRST, [1, 5])
    with pytest.raises(Violation, match="STATE-STALE"):
        ledger.answered("b", ledger.known(), FIRST, [1, 5])
    ledger.answered("c", ledger.known(), NEXT, [2])


def test_a_refused_write_must_not_appear(ledger):
    ledger.refused(6)
    with pytest.raises(Violation, match="STATE-ONCE"):
        ledger.sees("b", FIRST, [1, 5, 6])
