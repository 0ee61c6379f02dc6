"""A managed cluster changes its key store and grows while everything breaks."""

from __future__ import annotations

import sys
from collections import Counter

import pytest

from tests.effort import FRESH_SEED, effort
from tests.lab.ring.faults.key_stores import KeyStores, managed
from tests.lab.ring.simulator.options import draw
from tests.lab.ring.simulator.run import run
from tests.lab.ring.tools.shrink import spell
from vsync.services.status import MANAGEMENT_VERBS


def check(seed: int) -> None:
    options = managed(draw(seed, (1, 2, 3, 1, 4)[seed % 5]))
    violation = run(options).violation
    assert violation is None, f"{violation}\nagain: python -m tests.sim ring --options {spell(options)}"


@pytest.mark.long
def test_the_bound_of_views_grows_with_the_cluster() -> None:
    """One node has become four, and a partition costs them more views than one node could have."""
    check(700318)


@pytest.mark.long
def test_the_rules_know_the_node_list_of_a_view_that_only_a_disk_names() -> None:
    check(800138)


def test_the_usual_seeds_stay_as_they_were() -> None:
    assert not any(draw(seed, 3).key_store_interval for seed in range(100))


@pytest.mark.long
def test_each_change_comes_into_force_and_each_management_verb_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    """Else the runs would prove little."""
    answers = Counter[tuple[str, str]]()

    class Counted(KeyStores):
        def close(self) -> None:
            answers.update(self.answers)

    monkeypatch.setattr(sys.modules["tests.lab.ring.simulator.run"], "KeyStores", Counted)
    for seed in range(1, effort(21, 81)):
        check(seed)
    assert {what for what, code in answers if code == "ok"} == {"adopting", "alone", "add", "replace", "set"}
    assert {code for _, code in answers} >= {"busy", "overtaken", "lost", "no_quorum"}
    assert {each for each in answers if each[0] in MANAGEMENT_VERBS} == {(v, "invalid") for v in MANAGEMENT_VERBS}


@pytest.mark.long
def test_fresh_seeds_break_no_rule() -> None:
    seeds = range(1_000 + FRESH_SEED, 1_000 + effort(15, 60) + FRESH_SEED)
    for seed in seeds:
        check(seed)


@pytest.mark.long
def test_a_successor_repeats_a_join_that_only_the_old_machine_has_taken_for_final():
    check(217186327)
