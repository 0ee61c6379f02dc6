"""The simulator notices deliberate protocol bugs. ``python -m tests.lab.ring.mutants`` asks it thoroughly."""

from __future__ import annotations

import pytest

from tests.known_seeds import RARE, breaks_its_known_seed
from tests.lab.ring.mutants import LIMIT, MUTANTS, Mutant, hunt, main
from tests.mutation import case_id
from vsync.ring.ordering import token_visit

pytestmark = pytest.mark.long

NEVER_MIND = Mutant("nothing is broken", "")


@pytest.mark.timeout(600)
@pytest.mark.parametrize("mutant", [m for m in MUTANTS if m.name not in RARE], ids=case_id)
def test_caught(mutant: Mutant) -> None:
    """At the seed that has caught it before; else, as options are drawn anew now and then, at one of many."""
    is_caught = breaks_its_known_seed(mutant) or hunt(mutant, range(1, LIMIT + 1))
    assert is_caught, f"survives: {mutant.name}; see python -m tests.known_seeds"


def test_there_are_enough() -> None:
    """A dozen at least, six of them corosync's own."""
    assert len(MUTANTS) >= 12
    assert len([m for m in MUTANTS if m.origin.startswith("corosync")]) >= 6
    assert len({m.name for m in MUTANTS}) == len(MUTANTS)


def test_a_change_that_breaks_nothing_survives() -> None:
    assert hunt(NEVER_MIND, range(1, 4)) is None


def test_a_text_that_is_not_there() -> None:
    """The code was changed, and the mutant was not."""
    mutant = Mutant("of an earlier version", "", (token_visit.wake, "what nobody wrote", "pass"))
    with pytest.raises(ValueError, match="wake has 0 times, not once: what nobody wrote"), mutant.alive():
        pass


def test_the_command(capsys: pytest.CaptureFixture[str]) -> None:
    """A row for each, and the exit code."""
    assert main(["former life"]) == 0
    out = capsys.readouterr().out.splitlines()
    assert "EVS-E5" in out[0]
    assert out[-1] == "1 of 1 mutants caught"
    with pytest.raises(SystemExit):
        main(["no such mutant"])


def test_a_survivor_fails_the_command(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    """Exit code 1, and it is named."""
    monkeypatch.setattr("tests.lab.ring.mutants.MUTANTS", (NEVER_MIND,))
    assert main(["--seeds", "2"]) == 1
    assert "nothing is broken" in capsys.readouterr().out
