"""The seeds for replicated states break no rule, and meet all that matters."""

import pytest

from tests.lab.ring.states.plan import DISK_EPISODES, EPISODES, draw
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
def test_a_seed_does_not_depend_on_the_threads_of_commands():
    seed = next(seed for seed in range(1, 100) if "rescue" in draw(seed).episodes)
    traces = [[] for _ in range(3)]
    for lines in traces:
        run_seed(seed, lines.append)
    assert all(lines == traces[0] for lines in traces)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_further_seeds_break_no_rule_and_meet_all_that_matters():
    wanted = (
        "a majority must continue", "disk renewed", "nodes: set", "accept_loss: ok", "delete: ok", "discard: ok",
        "resume: ok", "read: StateLost", "write: Rejected", "write: Diverged", "write: ResultLost",
        "write: NotMember", "write: no_space", "program: kill", "program: disconnect", "backup judged",
        "vsync backup: own copy", "choice judged: install", "choice judged: keep", "a failed sync is visible",
        "emptied: quota", "emptied: other files", "emptied: small disk", "opening judged",
    )  # fmt: skip
    meet_all("states", (*wanted, *EPISODES, *DISK_EPISODES), range(6, 301))
