"""Only the newest table continues, and stops alone never lose it: all histories of ``saved_model``."""

from __future__ import annotations

import pytest

from dlm.table.copies import provisional, saved_table, surviving_state
from tests.dlm.saved_model import LOST, OUTDATED, PROGRESS_RULES, RULES, Faults, Model, Result
from tests.mutation import fails_with, reverted

FAILURES = Faults(stalls=True, crashes=True, long_absences=True, abstainers=True)


def search(faults: Faults) -> Result:
    result = Model(faults).search()
    assert not result.broken, "\n".join([result.broken, *result.run])
    return result


def test_graceful_stops_never_lose_the_table() -> None:
    assert search(Faults()).outcomes == {"memory", "saved"}


def test_after_stalls_an_empty_table_yields_to_the_surviving_copy() -> None:
    assert search(Faults(stalls=True)).outcomes >= {"provisional", "yields to memory", "yields to saved"}


@pytest.mark.long
@fails_with(
    reverted(saved_table.newest_saved, "saved.ring == newest and ", ""),
    reverted(surviving_state.decide_view, " and best_ring >= last", ""),
    reverted(provisional.newest_table_view, "max(map(", "min(map("),
)
def test_an_outdated_table_never_continues() -> None:
    assert search(FAILURES).outcomes >= {"memory", "saved", "empty", "yields to memory", "yields to saved"}


@pytest.mark.long
def test_an_outdated_table_never_continues_after_disks_were_lost() -> None:
    assert "empty" in search(Faults(stalls=True, crashes=True, long_absences=True, lost_disks=True)).outcomes


@pytest.mark.parametrize("rule", RULES)
def test_an_outdated_table_continues_without_a_rule(rule: str) -> None:
    assert Model(FAILURES, without=rule).search().broken == OUTDATED, RULES[rule]


@pytest.mark.parametrize("rule", PROGRESS_RULES)
def test_the_table_is_lost_without_a_rule(rule: str) -> None:
    assert Model(Faults(stalls=rule == "yields"), without=rule).search().broken == LOST, PROGRESS_RULES[rule]
