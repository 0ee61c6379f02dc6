"""The rule ANSWER for the contents of replies: which mode, flags and errors a request may get."""

from __future__ import annotations

from typing import Any

from dlm.protocol.modes import ALTMODE, CW, DEMOTED, PR, VALNOTVALID
from tests.lab.locks.simulated_clients import Operation
from vsync.testing.evs_views import Violation

EXPECTED = {  #: error codes that a correct client may get, by verb
    "lock": {"again", "canceled", "no_quorum", "lost", "deadlock", "timeout", "unknown"},
    "lock_all": {"again", "canceled", "no_quorum", "lost", "deadlock", "timeout"},
    "convert": {"again", "canceled", "no_quorum", "lost", "deadlock", "timeout", "unknown"},
    "unlock": {"unknown", "lost"},
    "unlock_all": {"lost"},
    "cancel": set(),
    "purge": {"no_quorum", "lost"},
    "break": {"no_quorum", "not_supported"},
}
OUTCOMES = {"demoted": DEMOTED, "altmode": ALTMODE, "valnotvalid": VALNOTVALID}


def check_outcome(operation: Operation, data: dict[str, Any]) -> None:
    """Check that a grant fits its request. Raises ``Violation``."""
    handle, flags = operation.handle, operation.flags
    others = {mode for word, mode in (("altpr", PR), ("altcw", CW)) if word in flags}
    if data["mode"] != operation.mode and data["mode"] not in others:
        raise Violation("ANSWER", f"{handle} asked for mode {operation.mode} and got {data['mode']}")
    said = data["flags"]
    if bool(said & ALTMODE) != (data["mode"] != operation.mode):
        raise Violation("ANSWER", f"{handle} got mode {data['mode']}, and ALTMODE is {bool(said & ALTMODE)}")
    if said & DEMOTED and "convdeadlk" not in flags:
        raise Violation("ANSWER", f"{handle} gave up its mode without having agreed to it")
    if bool(said & VALNOTVALID) == data["value_valid"] or (data["value_read"] and "valblk" not in flags):
        raise Violation("ANSWER", f"{handle}: the value block was read by {sorted(flags)}, flags {said}")


def check_failure(operation: Operation, data: dict[str, Any]) -> None:
    """Check that a request may fail with this error. Raises ``Violation``."""
    handle, verb, code = operation.handle, operation.verb, data["code"]
    if code not in EXPECTED[verb] or (code == "timeout" and "timeout_us" not in operation.flags):
        raise Violation("ANSWER", f"{handle}: {verb} failed with {code!r} ({data['message']})")
    if code == "lost" and verb == "unlock" and operation.flags.isdisjoint({"valblk", "ivvalblk"}):
        raise Violation("ANSWER", f"{handle}: a release that writes nothing has failed")
    if code == "again" and not operation.noqueue and "orphan" not in operation.flags:
        raise Violation("ANSWER", f"{handle}: {verb} failed with 'again' although it may wait")
    if code == "unknown" and verb == "lock" and "orphan" not in operation.flags:
        raise Violation("ANSWER", f"{handle}: there was no lock to ask for, and {verb} makes one")
