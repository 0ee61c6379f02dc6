"""The rules for kept locks are enough, and each is needed: all short histories of ``keep_model``."""

from __future__ import annotations

import pytest

from tests.dlm.keep_model import NEEDLESS_LOSS, PROGRESS_RULES, RULES, TWO_HOLDERS, VALID_AGAIN, Bounds, Model
from tests.effort import effort

#: Each search goes far in one direction, as the states multiply.
SEARCHES = {
    "moves": effort(Bounds(moves=2, keeps=2), Bounds(keep=2, moves=2, faults=2)),
    "faults": effort(Bounds(faults=2, keeps=2), Bounds(keep=2, faults=3, keeps=2)),
    "conversions": effort(Bounds(keeps=2, conversions=2), Bounds(faults=2, keeps=2, conversions=2)),
    "late_moves": effort(Bounds(stable=True, moves=2), Bounds(stable=True, moves=2, faults=2)),
    "late_faults": effort(Bounds(stable=True, faults=2), Bounds(stable=True, faults=3, keeps=2)),
    "late_conversions": effort(Bounds(stable=True, conversions=2), Bounds(stable=True, faults=2, conversions=2)),
    "changes": effort(Bounds(stable=True, changes=2), Bounds(stable=True, changes=3, faults=2)),
    "light": effort(Bounds(stable=True, light=True, faults=2), Bounds(stable=True, light=True, faults=2, moves=2)),
    "light_again": Bounds(stable=True, light=True, keeps=2, conversions=effort(0, 2)),
    "light_changes": Bounds(stable=True, light=True, changes=2, faults=effort(1, 2)),
}
#: Only stable lockspaces promise that a lock is not lost.
LOSS_SEARCHES = {
    "faults": Bounds(stable=True, faults=2),
    "light": Bounds(stable=True, light=True, faults=effort(1, 2), keeps=2),
    "moves": Bounds(stable=True, moves=2),
}
#: For the rules that one move and one fault do not show with ``answer = "delivery"``.
NEEDS = {
    "expiry_ticket": Bounds(keeps=2),
    "move_rises": Bounds(moves=2),
    "convert_stable": Bounds(conversions=1),
    "certain_mode": Bounds(conversions=2),
    "handle_first": Bounds(keeps=2),
    "newest_only": Bounds(stable=True, faults=2),
    "restored_grace": Bounds(faults=2),
    "restored_wait": Bounds(faults=2),
    "late_watermark": Bounds(stable=True, changes=2),  # so "stable at the KEEP and at the RESUME" is not enough
    "watermark_copied": Bounds(changes=1),
    "watermark_unknown": Bounds(changes=1),
    "change_stable": Bounds(stable=True),
    "light_ordinary": Bounds(stable=True, light=True),
    "light_grace": Bounds(stable=True, light=True),
    "cut_grace": Bounds(stable=True, light=True, changes=1, faults=2),
}
#: Without these the holders follow each other, but the first one does not know of the second.
AGAINST_REVIVAL = {
    "no_revival", "late_stable", "late_watermark", "watermark_copied", "watermark_unknown", "change_stable",
}  # fmt: skip


@pytest.mark.long
@pytest.mark.timeout(120)
@pytest.mark.parametrize("direction", SEARCHES)
def test_no_history_has_two_valid_holders(direction: str) -> None:
    bounds = SEARCHES[direction]
    result = Model(bounds).search()
    assert not result.broken, "\n".join([result.broken, *result.run])
    assert (bounds.moves, bounds.keeps, bool(bounds.conversions)) in result.survived, "no holder gets that far"


@pytest.mark.long
@pytest.mark.parametrize("rule", RULES)
def test_a_rule_is_needed(rule: str) -> None:
    result = Model(NEEDS.get(rule, Bounds()), without=rule).search()
    assert result.broken == (VALID_AGAIN if rule in AGAINST_REVIVAL else TWO_HOLDERS), RULES[rule]


@pytest.mark.long
@pytest.mark.timeout(120)
@pytest.mark.parametrize("direction", LOSS_SEARCHES)
def test_a_holder_can_get_back_a_lock_that_nobody_else_has_asked_for(direction: str) -> None:
    bounds = LOSS_SEARCHES[direction]
    result = Model(bounds).search_losses()
    assert not result.broken, "\n".join([result.broken, *result.run])
    assert (bounds.moves, bounds.keeps, False) in result.survived, "no holder gets that far"


@pytest.mark.parametrize("rule", PROGRESS_RULES)
def test_a_lock_is_lost_needlessly_without_a_rule(rule: str) -> None:
    assert Model(Bounds(stable=True), without=rule).search_losses().broken == NEEDLESS_LOSS, PROGRESS_RULES[rule]


def test_the_model_has_every_rule() -> None:
    numbered = {f"M{number}" for number in (*range(1, 12), 17, 19, 20)}
    assert {text.partition(":")[0] for text in RULES.values()} == {*numbered, "late", "light"}
