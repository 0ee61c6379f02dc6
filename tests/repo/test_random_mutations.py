"""The areas of ``tests/random_mutations.py`` still match the source, and its mutations change the code."""

import pytest

from tests.random_mutations import AREAS, draw, functions, sites


@pytest.mark.parametrize("area", AREAS)
def test_every_pattern_matches_and_the_drawn_mutations_apply(area):
    assert not [pattern for pattern in AREAS[area].split() if not list(functions(pattern))]
    for site in draw(area, seed=1, count=3):
        before = site.function.__code__
        with site.mutant().alive():
            assert site.function.__code__ is not before, site


def example(log, stop):
    """A docstring is not mutated, and neither are assertions and local variables."""
    assert log == []
    entry = "ran"
    if stop:
        return log
    log.append(entry)
    return log


def test_conditions_are_negated_and_statements_dropped():
    results = []
    for site in sites(example):
        with site.mutant().alive():
            results.append((example([], stop=False), example([], stop=True)))
    assert sorted(results) == [([], []), ([], ["ran"]), (["ran"], ["ran"])]
