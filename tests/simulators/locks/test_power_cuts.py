"""The judge of the storm of power cuts notices each kind of violation."""

from random import Random

import pytest

from tests.lab.locks.power_cuts.ledger import Ledger
from tests.lab.locks.power_cuts.writers import Writers


@pytest.fixture
def ledger():
    """After one confirmed addition, and one whose outcome is unknown."""
    ledger = Ledger()
    ledger.added(ledger.begin(1), 1)
    ledger.begin(1)
    return ledger


@pytest.mark.parametrize(("value", "is_right"), [(0, False), (1, True), (2, True), (3, False)])
def test_a_read_has_all_confirmed_additions_and_no_invented_one(ledger, value, is_right):
    ledger.read(ledger.begin(0), value)
    assert bool(ledger.violations) != is_right


def test_a_refused_addition_must_not_count(ledger):
    ledger.refused()
    ledger.read(ledger.begin(0), 2)
    assert ledger.violations


def test_simultaneous_additions_may_return_in_any_order_but_not_the_same_number(ledger):
    first, second, third = (ledger.begin(1) for _ in range(3))
    ledger.added(first, 3)
    ledger.added(second, 2)
    assert not ledger.violations
    ledger.added(third, 3)
    assert ledger.violations


def test_a_job_may_start_once(ledger):
    for job in (1, 2):
        ledger.start(job)
    assert not ledger.violations
    ledger.start(1)
    assert ledger.violations


@pytest.mark.parametrize(
    ("note", "is_right"),
    [("confirmed 0.0", True), ("confirmed 0.1", False), ("seen 0.1", False), ("violation twice", False)],
)
def test_a_dictionary_must_have_all_writes_that_were_confirmed_or_seen(tmp_path, note, is_right):
    writers = Writers(ledger := Ledger(), tmp_path, Random(0))
    (tmp_path / "notes").write_text(f"{note}\nconfirmed half a li")
    writers.update()
    writers.judge({"0.0"})
    assert bool(ledger.violations) != is_right
