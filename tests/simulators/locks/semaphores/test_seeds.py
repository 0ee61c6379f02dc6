"""The seeds for semaphores break no rule, and meet all that matters."""

import pytest

from tests.lab.locks.semaphores.seeds import EPISODES
from tests.sim.checks import meet_all

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]


def test_the_first_seeds_break_no_rule_and_meet_all_that_matters():
    wanted = (
        "call: ok", "granted beyond the usual size", "order judged",
        "size judged", "saved table read", "call: Interrupted", "call: LockLost", "call: LockTimeout",
        "void request repeated",
    )  # fmt: skip
    meet_all("semaphores", (*wanted, *EPISODES), least=20)
