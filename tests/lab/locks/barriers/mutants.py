"""Bugs on purpose in the rules for barriers. Do the seeds find them?

python -m tests.lab.locks.barriers.mutants --seeds 1..100   how many of these seeds find each
"""

from __future__ import annotations

import sys
from collections.abc import Sequence

from dlm.node.locks.operations import Operations
from dlm.node.locks.replies import Replies
from dlm.node.restarts.saving import Saving
from dlm.table.grants import barriers
from dlm.table.grants.resource import Resource
from tests.lab.locks.barriers.seeds import run_seed
from tests.lab.ring.mutants import Mutant
from tests.lab.ring.tools.mutant_rates import print_rates

MUTANTS = (
    Mutant("a barrier opens without its last party", "BARRIER-EARLY",
        (barriers.arrive, "+ 1 >= parties", "+ 2 >= parties"),
        (barriers._open, "len(parties), generation", "ARRIVAL.unpack_from(parties[0].value)[0], generation")),
    Mutant("a party is granted like a request for NL", "TABLE",
        (Resource.fits, "_PERMIT_OR_PARTY", "PERMIT")),
    Mutant("the last party need not confirm its arrival", "BARRIER-DEAD",
        (barriers.arrive, "if not confirms and", "if False and")),
    Mutant("the last party confirms before all members have its request", "BARRIER-DEAD",
        (Replies.outcome, " or effect.code == UNCONFIRMED", "")),
    Mutant("a barrier stays in its generation", "BARRIER-ROUND",
        (barriers._open, "generation + 1", "generation")),
    Mutant("the parties of a double barrier do not learn the seats", "BARRIER-LEAVE",
        (barriers._open, " + seats)", ")")),
    Mutant("a party is told before all members have the opening", "BARRIER-TOGETHER",
        (barriers._open, "resource.context.history.wrote(resource, VALBLK)", "pass")),
    Mutant("a party times out after the barrier has counted it", "BARRIER-TOGETHER",
        (Operations._time_out, "granted and not request.flags & PARTY", "granted")),
    Mutant("an evicted party arrives again", "BARRIER-TOGETHER",
        (Operations._end_busy, "elif handle.sent and", "elif False and")),
    Mutant("a saved table has waiting parties", "BARRIER-SAVED",
        (Saving.pieces, "sum(table.dismissing_parties([]))", "pass")),
)  # fmt: skip


def broken_rule(index: int, seed: int) -> str:
    """Return the rule that this seed breaks because of ``MUTANTS[index]``; else empty."""
    with MUTANTS[index].alive():
        rule = run_seed(seed).rule
    return rule if rule and not run_seed(seed).rule else ""


def main(argv: Sequence[str] | None = None) -> int:
    """Print which seeds find each mutant. Return 0 if all were found."""
    return print_rates("tests.lab.locks.barriers.mutants", __doc__, argv, MUTANTS, broken_rule, 0)


if __name__ == "__main__":
    sys.exit(main())
