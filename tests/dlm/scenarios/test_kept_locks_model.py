"""The rules M1 to M11 for kept locks are enough, and each is needed: all short histories of ``keep_model``."""

from __future__ import annotations

import pytest

from tests.dlm.keep_model import RULES, TWO_HOLDERS, VALID_AGAIN, Bounds, Model
from tests.effort import effort

pytestmark = pytest.mark.long

#: Each search goes far in one direction, as the states multiply.
SEARCHES = {
    "moves": effort(Bounds(moves=2, keeps=2), Bounds(keep=2, moves=2, faults=2)),
    "faults": effort(Bounds(faults=2, keeps=2), Bounds(keep=2, faults=3, keeps=2)),
    "conversions": effort(Bounds(keeps=2, conversions=2), Bounds(faults=2, keeps=2, conversions=2)),
}
#: For the rules that one move and one fault do not show.
NEEDS = {
    "expiry_ticket": Bounds(keeps=2),
    "move_rises": Bounds(moves=2),
    "convert_stable": Bounds(conversions=1),
    "certain_mode": Bounds(conversions=2),
    "handle_first": Bounds(keeps=2),
}


@pytest.mark.timeout(effort(120, 1200))
@pytest.mark.parametrize("direction", SEARCHES)
def test_no_history_has_two_valid_holders(direction: str) -> None:
    bounds = SEARCHES[direction]
    result = Model(bounds).search()
    assert not result.broken, "\n".join([result.broken, *result.run])
    assert (bounds.moves, bounds.keeps, bool(bounds.conversions)) in result.survived, "no holder gets that far"


@pytest.mark.parametrize("rule", RULES)
def test_a_rule_is_needed(rule: str) -> None:
    result = Model(NEEDS.get(rule, Bounds()), without=rule).search()
    assert result.broken == (VALID_AGAIN if rule == "no_revival" else TWO_HOLDERS), RULES[rule]


def test_the_model_has_every_rule() -> None:
    assert {text.partition(":")[0] for text in RULES.values()} == {f"M{number}" for number in range(1, 12)}
