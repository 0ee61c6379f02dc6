"""Runs seeds of a simulator in a test."""

from collections import Counter

import pytest

from tests.sim.registry import SIMULATORS


def met_by(name, seeds):
    """Return what the seeds have met. The first one that breaks a rule fails the test, and prints its command."""
    simulator, met = SIMULATORS[name], Counter()
    if simulator.module:
        pytest.importorskip(simulator.module)
    for seed in seeds:
        try:
            outcome = simulator.run(seed)
        except BaseException as error:  # also the timeout of a seed that never ends
            error.add_note(f"again: {simulator.command(seed)}")
            raise
        assert not outcome.rule, f"{outcome.text}\nagain: {simulator.command(seed)}"
        met += outcome.met
    return met


def meet_all(name, wanted, seeds=range(1, 301), least=1):
    """Run ``least`` seeds, and then more until they have met everything that is wanted. Return the counts."""
    met = Counter()
    for count, seed in enumerate(seeds, 1):
        met += met_by(name, [seed])
        if count >= least and all(met[each] for each in wanted):
            break
    assert [each for each in wanted if not met[each]] == []
    return met
