"""No seed breaks a rule: neither the fixed ones of the gate, nor fresh ones."""

import pytest

from tests.effort import FRESH_SEED, ROOT, effort
from tests.sim.checks import met_by
from tests.sim.registry import MODELS, SIMULATORS


@pytest.mark.parametrize("name", SIMULATORS)
def test_the_first_seeds_break_no_rule(name):
    assert SIMULATORS[name].gate > 0
    met_by(name, range(1, 1 + SIMULATORS[name].gate))


@pytest.mark.long
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", SIMULATORS)
def test_fresh_seeds_break_no_rule(name):
    first = 1_000 + FRESH_SEED
    met_by(name, range(first, first + SIMULATORS[name].fresh * effort(1, 20)))


def test_the_models_exist():
    assert [path for path in MODELS if not (ROOT / path).is_file()] == []
