"""The simulator of founding and scaling: its stated cases, and plans in which it has raised false alarms."""

import re

import pytest

from tests.effort import ROOT
from tests.lab.ring.autopilot.mutants import MUTANTS
from tests.lab.ring.autopilot.plan import Plan
from tests.lab.ring.autopilot.seeds import run_seed


def test_two_groups_whose_seeds_never_name_each_other_are_the_stated_case():
    outcome = run_seed(Plan(1, expect=2, seeds=4, split_seeds=True, founding_faults=("add",) * 2))
    assert not outcome.rule
    assert outcome.met["needs an operator: two clusters, in the stated case"]


def test_no_routine_begins_while_a_removed_node_is_still_running():
    plan = Plan(445, reckless=True, scaling_faults=("expel",), scaling_interval=250_000, routine=("replace_hosts",))
    outcome = run_seed(plan)
    assert (outcome.text, outcome.met["replace_hosts"]) == ("", 0)


@pytest.mark.long
def test_a_replaced_host_does_not_stay_on_because_of_an_earlier_order_to_start():
    (rollout,) = (each for each in MUTANTS if each.name == "a newcomer is ready before the handover")
    assert run_seed(rollout.plan(26)).text == ""


def test_every_rule_has_a_mutant():
    rules = set(re.findall(r"^\| `(AUTO-\w+)`", (ROOT / "docs/design/rules.md").read_text(), re.M))
    assert {mutant.origin for mutant in MUTANTS} == rules - {"AUTO-WAIT"}  # that one needs locks
