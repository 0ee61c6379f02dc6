"""The seeds for barriers break no rule, and meet all that matters."""

import pytest

from tests.lab.locks.barriers.seeds import EPISODES
from tests.sim.checks import meet_all


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_first_seeds_break_no_rule_and_meet_all_that_matters():
    wanted = (
        "passed", "left together", "party: LockLost",
        "party: LockTimeout", "saved table read", "table lost",
    )  # fmt: skip
    meet_all("barriers", (*wanted, *EPISODES), least=30)
