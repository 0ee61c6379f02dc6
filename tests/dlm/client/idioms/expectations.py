"""What the user of each idiom must see after a fault."""

from tests.dlm.client.idioms import async_idioms, idioms  # noqa: F401 - they register themselves
from tests.dlm.client.idioms.run import IDIOMS, Kind

#: These give a lock up only if its session has ended. Otherwise they leave it to the time for forgotten handles.
NEED_AN_ENDED_SESSION = ("stored_checks", "stored_with_callback", "retry_with_same_client", "retry_with_new_client")


def name_afterwards(title, fault):
    """Return ``Outcome.name``. A name that its program has given up never stays blocked."""
    if fault in ("restart", "rival"):
        return "free"
    if fault == "pause" and title in NEED_AN_ENDED_SESSION:
        return "freed"
    return {Kind.FORGETS: "freed", Kind.WATCHES: "blocked"}.get(IDIOMS[title].kind, "free")


def violations(title, fault, outcome):
    """Yield each rule that an outcome breaks."""
    kind, name = IDIOMS[title].kind, name_afterwards(title, fault)
    is_success = outcome.work != "stopped" and not outcome.error
    if outcome.name != name:
        yield f"the name must be {name}"
    if "job" in title and outcome.is_recorded != is_success:
        yield "a job must be recorded if it has succeeded, and only then"
    if fault == "restart" or (kind == Kind.WAITS and fault != "rival"):
        if outcome.work != "finished" or outcome.error:
            yield "the program must continue undisturbed"
    elif kind in (Kind.STOPS, Kind.WAITS, Kind.FINISHES):
        if not outcome.error:
            yield "work without a valid lock must not end silently"
    elif kind == Kind.RETRIES:
        if name == "free" and (outcome.work != "repeated" or outcome.error):
            yield "the second attempt must succeed"
    elif outcome.work != "stopped":
        yield "the program must notice the fault"
