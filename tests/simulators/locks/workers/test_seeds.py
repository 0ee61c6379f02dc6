"""The seeds for registries and shards break no rule, and meet all that matters."""

import pytest

from tests.lab.locks.workers.calls import READS
from tests.lab.locks.workers.plan import EPISODES, MISHAPS
from tests.sim.checks import meet_all


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_first_seeds_break_no_rule_and_meet_all_that_matters():
    wanted = (
        "shard served again", "bad serve logged", "request for a shard refused", "registration returned",
        "lock broken", "rolling restart judged", "term published by its grant", "term announced", "former library",
        "job skipped", "error: mismatch", "error: not_supported", "error: NoQuorum",
    )  # fmt: skip
    drawn = [*EPISODES, *(f"call: {each}" for each in READS), *(f"program: {each}" for each in MISHAPS)]
    meet_all("workers", (*wanted, *drawn), least=30)
