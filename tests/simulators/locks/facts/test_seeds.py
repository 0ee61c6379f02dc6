"""The seeds for stored facts break no rule, and meet all that matters."""

import pytest

from tests.lab.locks.facts.plan import DISK_EPISODES, EPISODES, draw
from tests.sim.checks import meet_all
from vsync.types.settings import POLICIES


def test_the_plans_have_every_policy_and_kind_of_node():
    plans = [draw(seed) for seed in range(1, 201)]
    assert {plan.options.quorum.policy for plan in plans} == set(POLICIES)
    assert any(0 in plan.options.votes for plan in plans)
    assert all(any(getattr(plan, trait) for plan in plans) for trait in ("diskless", "upgrades", "remote"))


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_first_seeds_break_no_rule_and_meet_all_that_matters():
    wanted = (
        "table lost", "job skipped", "stranger refused", "lockspace created", "recovery reported", "loss accepted",
        "call: outdated", "call: no_state_dir", "call: OutcomeUnknown", "a majority must continue", "nodes: set",
        "bad disks judged", "silence judged", "install: ok", "install: busy", "file given up",
        "only the facts were lost", "a recovery was overtaken",
    )  # fmt: skip
    met = meet_all("facts", (*wanted, *EPISODES, *DISK_EPISODES), least=100)
    assert met["result judged"] > 10 * 100
