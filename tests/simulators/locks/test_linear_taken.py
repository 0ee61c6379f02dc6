"""How the checker judges a lock that an operator has taken from its client."""

from __future__ import annotations

import pytest

from tests.lab.locks.calls import Note, Result, Verb, What
from tests.lab.locks.linear import judge_notes


def rules_broken(reason: str, rival_at: int, *more: Note) -> set[str]:
    """The holder has a lease until 500, last sees its lock at 100, and notes the loss at 900."""
    notes = [
        Note(10, "holder", What.CALL, 1, Verb.ACQUIRE, 1, "x", "EX"),
        Note(20, "holder", What.RETURN, 1, mode="EX", result=Result.OK, fence=1, deadline=500),
        Note(100, "holder", What.SEEN, handle=1, deadline=500),
        *more,
        Note(900, "holder", What.LOST, handle=1, reason=reason, deadline=1400),
        Note(30, "rival", What.CALL, 1, Verb.ACQUIRE, 1, "x", "EX"),
        Note(rival_at, "rival", What.RETURN, 1, mode="EX", result=Result.OK, fence=2, deadline=2000),
        Note(1000, "rival", What.CALL, 2, Verb.RELEASE, 1),
        Note(1010, "rival", What.RETURN, 2, result=Result.OK),
    ]
    return {problem.rule for problem in judge_notes(notes).problems}


@pytest.mark.parametrize("reason", ["broken", "released"])
def test_a_stopped_holder_has_its_lock_until_its_lease_ends(reason: str) -> None:
    stopped = Note(800, "nemesis", What.STOPPED, name="holder", value=150)
    assert "exclusion" in rules_broken(reason, 300, stopped)
    assert not rules_broken(reason, 600, stopped)


@pytest.mark.parametrize("reason", ["broken", "released", "space_closed", "purged"])
def test_a_running_holder_has_its_lock_as_long_as_it_sees_it(reason: str) -> None:
    assert not rules_broken(reason, 300)
    assert "exclusion" in rules_broken(reason, 300, Note(400, "holder", What.SEEN, handle=1, deadline=500))
