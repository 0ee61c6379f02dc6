"""Bugs on purpose in the rules for barriers."""

from __future__ import annotations

from dlm.node.locks.operations import Operations
from dlm.node.locks.replies import Replies
from dlm.node.restarts.saving import Saving
from dlm.table.grants import barriers
from dlm.table.grants.resource import Resource
from tests.lab.mutant import Mutant, episodes

MUTANTS = (
    Mutant("a barrier opens without its last party", "BARRIER-EARLY",
        (barriers.arrive, "+ 1 >= parties", "+ 2 >= parties"),
        (barriers._open, "len(parties), generation", "ARRIVAL.unpack_from(parties[0].value)[0], generation")),
    Mutant("a party is granted like a request for NL", "TABLE",
        (Resource.fits, "_PERMIT_OR_PARTY", "PERMIT")),
    Mutant("the last party need not confirm its arrival", "BARRIER-DEAD",
        (barriers.arrive, "if not confirms and", "if False and"), needs=episodes("crash_party")),
    Mutant("the last party confirms before all members have its request", "BARRIER-DEAD",
        (Replies.outcome, " or effect.code == UNCONFIRMED", ""), needs=episodes("crash_party")),
    Mutant("a barrier stays in its generation", "BARRIER-ROUND",
        (barriers._open, "generation + 1", "generation")),
    Mutant("the parties of a double barrier do not learn the seats", "BARRIER-LEAVE",
        (barriers._open, " + seats)", ")")),
    Mutant("a party is told before all members have the opening", "BARRIER-TOGETHER",
        (barriers._open, "resource.context.history.wrote(resource, VALBLK)", "pass")),
    Mutant("a party times out after the barrier has counted it", "BARRIER-TOGETHER",
        (Operations._time_out, "granted and not request.flags & PARTY", "granted"),
        needs=episodes("race_timeouts")),
    Mutant("an evicted party arrives again", "BARRIER-TOGETHER",
        (Operations._end_busy, "elif handle.sent and", "elif False and")),
    Mutant("a saved table has waiting parties", "BARRIER-SAVED",
        (Saving.pieces, "sum(table.dismissing_parties([]))", "pass"), needs=episodes("stop_around")),
)  # fmt: skip
