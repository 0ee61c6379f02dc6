"""The simulator notices when one of the rules K1–K15 is taken away (``python -m tests.lab.locks.mutants``)."""

from __future__ import annotations

import pytest

from tests.known_seeds import breaks_its_known_seed
from tests.lab.locks.mutants import MUTANTS, main
from tests.lab.ring.mutants import LIMIT, Mutant, hunt
from tests.mutation import case_id

pytestmark = pytest.mark.long


@pytest.mark.timeout(600)
@pytest.mark.parametrize("mutant", MUTANTS, ids=case_id)
def test_caught(mutant: Mutant) -> None:
    """At the seed that has caught it before; else, as other changes make other runs of it, at one of many.

    A seed that fails without the mutant, too, is a bug, and ``hunt`` says so.
    """
    is_caught = breaks_its_known_seed(mutant) or hunt(mutant, range(1, LIMIT + 1))
    assert is_caught, f"survives: {mutant.name}; see python -m tests.known_seeds"


def test_there_are_enough() -> None:
    """A dozen at least. ``tests/repo/test_regressions.py`` demands one for each rule."""
    assert len(MUTANTS) >= 12
    assert len({m.name for m in MUTANTS}) == len(MUTANTS)


def test_the_command(capsys: pytest.CaptureFixture[str]) -> None:
    """A row for each, and the exit code."""
    assert main(["leases of those who"]) == 0
    out = capsys.readouterr().out.splitlines()
    assert "K10, D1" in out[0]
    assert "GRANT-Q2" in out[0]
    assert out[-1] == "1 of 1 mutants caught"
