"""The seeds for the dictionary break no rule, and meet all that matters."""

import pytest

from tests.lab.locks.dictionary.plan import EPISODES, HOLDS, MISHAPS
from tests.sim.checks import meet_all


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_first_seeds_break_no_rule_and_meet_all_that_matters():
    wanted = (
        "commit: conflict", "commit: ResultLost", "commit: ResultOverdue", "commit: TimeoutError",
        "modify repeated", "modify: ResultLost",
        "refused after a larger token", "refused after an eviction", "refused after a recovery",
        "entered after a refused claim", "checkpoint with claims loaded", "lock broken", "lock moved in a block",
        "batch after a recovery", "watch closed", "watch: StateLost", "end of a watch judged",
    )  # fmt: skip
    drawn = [*EPISODES, *(f"block of {each}" for each in HOLDS), *(f"program: {each}" for each in MISHAPS)]
    meet_all("dictionary", (*wanted, *drawn), least=30)
