"""The simulators catch their mutants, in searches that begin with seed 1."""

from collections import Counter

import pytest

from tests.lab.mutant import Mutant
from tests.lab.outcome import Outcome
from tests.lab.ring.mutants import OF_TOKENS_AND_RECOVERY
from tests.mutation import case_id
from tests.sim.registry import Simulator
from tests.sim.search import SEARCHED, Caught, search
from vsync.testing.evs_views import Violation


def case(simulator, mutant):
    """Everything else rests on the token and on recovery, so their searches are in the gate."""
    marks = () if mutant in OF_TOKENS_AND_RECOVERY else pytest.mark.long
    return pytest.param(simulator, mutant, id=case_id(mutant), marks=marks)


@pytest.mark.timeout(900)
@pytest.mark.parametrize(("simulator", "mutant"), [case(*each) for each in SEARCHED])
def test_a_mutant_is_caught(simulator, mutant):
    assert search(simulator, mutant), f'it survives; again: python -m tests.sim mutants "{mutant.name}"'


def size():
    return 1


def searched(broken_rule, is_strict=False, needs=None):
    """Search for a mutant of ``size``, in a simulator whose plan is its seed."""

    def run(seed):
        return Outcome(seed, broken_rule(seed), "", Counter(), 0.0)

    simulator = Simulator("sizes", "", int, run, gate=1, fresh=1, is_strict=is_strict)
    return search(simulator, Mutant("too large", "SIZE", (size, "1", "2"), needs=needs), runs=9)


def test_the_first_seed_that_breaks_a_rule_catches_the_mutant():
    assert searched(lambda seed: "OTHER" if size() > 1 and seed > 6 else "") == Caught(7, 7, "OTHER")


def test_a_strict_simulator_demands_the_rule_of_the_mutant():
    caught = searched(lambda seed: "" if size() == 1 else "SIZE" if seed == 8 else "OTHER", is_strict=True)
    assert caught == Caught(8, 8, "SIZE")


def test_only_the_seeds_with_the_needed_faults_are_run():
    caught = searched(lambda seed: "SIZE" if size() > 1 and seed > 20 else "", needs=lambda plan: plan % 10 == 0)
    assert caught == Caught(30, 3, "SIZE")


def test_a_seed_that_also_fails_without_the_mutant_is_a_bug():
    with pytest.raises(Violation, match="seed 4 also fails without the mutant"):
        searched(lambda seed: "SIZE" if seed == 4 else "")


def test_a_mutant_that_breaks_nothing_survives():
    assert searched(lambda seed: "") is None
