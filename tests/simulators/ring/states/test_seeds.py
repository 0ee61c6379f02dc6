"""The seeds for replicated states break no rule, and meet all that matters."""

import pytest

from tests.lab.ring.states.plan import EPISODES
from tests.lab.ring.states.seeds import run_seed
from tests.sim.checks import meet_all, met_by


def test_the_first_seeds_lose_no_write():
    assert met_by("states", range(1, 6))["answer judged"] > 50


@pytest.mark.long
def test_a_seed_does_not_depend_on_addresses_in_memory():
    """In this seed, several callers of one program wait for the same signal."""
    traces = [[] for _ in range(8)]
    for lines in traces:
        run_seed(7, lines.append)
    assert all(lines == traces[0] for lines in traces)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_further_seeds_break_no_rule_and_meet_all_that_matters():
    wanted = (
        "a majority must continue", "disk renewed", "nodes: set", "accept_loss: ok", "delete: ok", "discard: ok",
        "resume: ok", "read: StateLost", "write: Rejected", "write: Diverged", "write: ResultLost",
        "write: NotMember", "write: no_space", "program: kill", "program: disconnect",
    )  # fmt: skip
    meet_all("states", (*wanted, *EPISODES), range(6, 301))
