"""Every difference between what a program sees with a released library and with the current one, and its reason.

An unlisted difference fails the comparison, and so does a listed one that does not occur.
"""

from __future__ import annotations

import enum
import re
from collections.abc import Collection
from typing import NamedTuple

from tests.released.behaviour.expectations import NEED_AN_ENDED_SESSION
from tests.released.behaviour.run import IDIOMS, Kind


class Reason(enum.Enum):
    """No other reason allows a difference."""

    CORRECTED = "a wrong result is corrected"
    NOT_LOST = "a lock is no longer lost"
    LISTED = "the changelog lists the change"


class Difference(NamedTuple):
    reason: Reason
    changelog: str  #: words of its entry there
    cases: dict[str, Collection[str]]  #: the releases, by the faults in which it occurs with them
    idioms: Collection[str]
    then: str  #: a regular expression for the outcome with the release
    now: str  #: one for the outcome with the current library

    def covers(self, release: str, fault: str, title: str) -> bool:
        return title in self.idioms and any(
            fault in faults.split() and release in self.cases[faults] for faults in self.cases
        )

    def describes(self, then: object, now: object) -> bool:
        return bool(then != now and re.fullmatch(self.then, str(then)) and re.fullmatch(self.now, str(now)))


def of_kind(kind):
    return [title for title, idiom in IDIOMS.items() if idiom.kind == kind]


BEFORE_KEPT_LOCKS = ("78ab309", "4fc77d6")
BEFORE_0_5 = (*BEFORE_KEPT_LOCKS, "68a3f4d", "e4889033", "74ccb8c2")
ONLY_0_5 = ("62f31b4c",)
UP_TO_0_5 = BEFORE_0_5 + ONLY_0_5
#: The cases in which a released library makes an invalid lock valid again.
RETURNS = {"crash stall": ONLY_0_5, "pause": UP_TO_0_5}
LOSS = "Lock(Lost|Suspended)"

DIFFERENCES = [
    # -- 0.6.0
    Difference(
        Reason.CORRECTED,
        "A `with` block whose lock was last seen invalid raises `LockLost`",
        RETURNS,
        [
            "block_stops_and_cleans_up",
            "block_tests_suspended",
            "block_with_watchdog",
            "block_with_health_endpoint",
            "block_of_handle",
            "block_shared",
            "block_reentrant",
            "block_kept",
            "block_of_all",
            "permit_stops",
            "async_block_stops",
        ],
        then="stopped",
        now="stopped, LockLost",
    ),
    Difference(
        Reason.CORRECTED,
        "a call of `on_lost`",
        {"pause": UP_TO_0_5},
        ["block_with_callback"],
        then="stopped",
        now="stopped, LockLost",
    ),
    Difference(
        Reason.CORRECTED,
        "the job remains due",
        RETURNS,
        ["job_waits_for_loss", "job_stops_and_cleans_up", "async_job_stops"],
        then="stopped, (LockSuspended, )?recorded",
        now=f"stopped, {LOSS}",
    ),
    Difference(
        Reason.CORRECTED,
        "is released 90 s after its return",
        RETURNS,
        of_kind(Kind.FORGETS),
        then="stopped, (LockSuspended, )?blocked",
        now="stopped, (LockSuspended, )?freed",
    ),
    Difference(
        Reason.CORRECTED,
        "is released 90 s after its return",
        {"pause": UP_TO_0_5},
        NEED_AN_ENDED_SESSION,
        then="stopped, ((LockSuspended|Deadlock|LockTimeout), )?blocked",
        now="stopped, ((LockSuspended|Deadlock|LockTimeout), )?freed",
    ),
    Difference(
        Reason.CORRECTED,
        "even if the session has survived",
        {"pause": UP_TO_0_5},
        ["stored_drops"],
        then="stopped, blocked",
        now="stopped",
    ),
    Difference(
        Reason.CORRECTED,
        "requesting the name through another client",
        {"crash stall": ONLY_0_5},
        ["retry_with_new_client"],
        then="stopped, LockTimeout, blocked",
        now="repeated",
    ),
    Difference(
        Reason.LISTED,
        "a block that only logged the suspension",
        RETURNS,
        ["block_only_logs"],
        then="finished",
        now="finished, LockLost",
    ),
    Difference(
        Reason.CORRECTED,
        "ends the term immediately, also if an earlier term was lost",
        {"stall": ["78ab309"]},  # in the other cases, the collection in ``program.py`` ends that term
        ["async_term_is_cancelled"],
        then="repeated, blocked",
        now="repeated",
    ),
    # -- 0.5.0
    Difference(
        Reason.NOT_LOST,
        "continues if nobody requests it",
        {"crash stall": BEFORE_0_5},
        of_kind(Kind.WAITS),
        then=f"(stopped|finished), {LOSS}",
        now="finished(, recorded)?",
    ),
    Difference(
        Reason.CORRECTED,
        "a job that ends during an outage is recorded afterwards",
        {"pause": BEFORE_0_5},
        ["job_ends_during_fault"],
        then="finished, LockSuspended, recorded",
        now="finished, recorded",
    ),
    Difference(
        Reason.LISTED,
        "suspended instead of lost",
        {"crash rival": BEFORE_0_5},
        [
            "block_checks",
            "permit_checks",
            "job_checks",
            "async_block_checks",
            "async_block_is_cancelled",
            "async_permit_is_cancelled",
            "async_stored_is_cancelled",
        ],
        then="stopped, LockLost",
        now="stopped, LockSuspended(, freed)?",
    ),
    Difference(
        Reason.LISTED,
        "A handle that a program stores and never releases can become valid again",
        {"crash stall": BEFORE_0_5},
        of_kind(Kind.FORGETS) + of_kind(Kind.WATCHES),
        then=f"stopped(, {LOSS})?",
        now="stopped, (LockSuspended, )?(freed|blocked)",
    ),
    # -- 0.2.0
    Difference(
        Reason.NOT_LOST,
        "This build added managed clusters, kept locks",
        {"restart": BEFORE_KEPT_LOCKS},
        list(IDIOMS),
        then="repeated|stopped(, (LockLost|NotConnected|exit 76))?|finished, LockLost",
        now="finished",
    ),
    Difference(
        Reason.LISTED,
        "Clients remain usable after a restart of the daemon",
        {"crash rival": ["78ab309"]},
        ["retry_of_block", "retry_with_same_client", "term_until_lost", "async_term_is_cancelled"],
        then="stopped, NotConnected",
        now="repeated",
    ),
]


def objections(release, fault, title, then, now):
    """Yield what is wrong with the table, given an idiom's outcomes with a release and with today's library."""
    listed = [each for each in DIFFERENCES if each.covers(release, fault, title)]
    if then != now and not listed:
        yield "no reason is listed"
    for each in listed:
        if not each.describes(then, now):
            yield f"the table says {each.then!r}, and now {each.now!r}"
