"""What ``vsync check`` says about the request that has waited longest."""

from __future__ import annotations

import contextlib

from dlm.types.status import Blocker, lock_status
from vsync.errors import VsyncError
from vsync.helpers.text import as_word, break_command, dlm_command, duration, process_text, shell_words
from vsync.ipc.socket_channel import connect
from vsync.monitoring.health.finding import Details, Diagnosis, Finding, Level, Site, is_primary, names
from vsync.monitoring.health.remedies import with_remedy
from vsync.types.status.node import Status


def check(url: str | None, status: Status, site: Site, max_wait: float | None, timeout: float) -> list[Finding]:
    """Return at most one finding."""
    if is_primary(status):
        _update_tokens(url, status, timeout)
    wait = longest_wait(status, max_wait and max_wait * 1_000_000, site)
    return [wait] if wait else []


def longest_wait(status: Status, limit_us: float | None = None, site: Site | None = None) -> Finding | None:
    """Return the request that has waited longest, if that is a second or more, or above the limit.

    Only above the limit is it a warning that advises a kill, because some programs hold a lock for hours. Standby
    candidates of elections do not count.
    """
    locks = lock_status(status)
    wait = locks["longest_blocked"] if locks else None
    if not wait or wait["waited_us"] < min(limit_us or 1_000_000, 1_000_000):
        return None
    level = Level.WARNING if limit_us is not None and wait["waited_us"] > limit_us else Level.OK
    waited = f"a request has waited {duration(wait['waited_us'])}"
    holder = next((row for row in wait.get("by", ()) if row["how"] == "holds"), None)
    if shards := wait.get("shards"):  # a worker asks only for its share, so another one is slow to let go
        cause = f"{waited} for a shard of {as_word(shards)}, because the serve of its owner has not ended"
        details = Details(command=dlm_command("show", shards), hint="to see who has too many shards")
    elif semaphore := wait.get("recipe"):
        holders = list(dict.fromkeys(_process(status, row) for row in semaphore["holders"]))
        holders += [f"{semaphore['others']} more"] if semaphore["others"] else []
        cause = f"{waited} for a permit of the semaphore {as_word(semaphore['name'])}"
        cause += f", whose permits are held by {', '.join(holders)}" if holders else ""
        details = Details(command=dlm_command("show", semaphore["name"]), hint="to see who holds the permits")
    elif holder is None:
        cause = f"{waited} in lockspace {as_word(wait['space'])}"
        command = f"dlm ls --waiting --space {shell_words(wait['space'])}"
        details = Details(command=command, hint="to see what blocks the request")
    elif wait.get("job"):  # its standbys wait by design, for as long as the job runs
        cause = f"{waited} for the periodic job {as_word(wait['name'])}, held by {_process(status, holder)}"
        details = Details(command=dlm_command("show", wait["name"]), hint="to see how long the job has run")
    else:
        cause = f"{waited} for {as_word(wait['name'])}, held by {_process(status, holder)}"
        if level is Level.OK:  # the node cannot tell a standby from a blocked program, but the operator's limit can
            details = Details(command=dlm_command("show", wait["name"]), hint="to see how long it has been held")
        else:
            details = Details(command=break_command(wait["name"], holder["fence"]), holder=_kind_of(holder))
    if not is_primary(status):  # the holder may have released the lock long ago, and nothing can be broken here
        details = Details()
    return with_remedy(Diagnosis(level, "locks", "long_wait", cause, (), details), site or Site.of(status))


def _kind_of(holder: Blocker) -> str:
    if not holder["node"]:
        return "parked"
    return "orphan" if holder["orphan"] else "local" if holder["pid"] else "remote"


def _process(status: Status, holder: Blocker) -> str:
    place = f"{'on' if holder['pid'] else 'via'} {names(status, [holder['node']])}"
    return f"{process_text(holder['pid'], holder['program'])} {place if holder['node'] else 'with a parked lock'}"


def _update_tokens(url: str | None, status: Status, timeout: float) -> None:
    """Give the blockers of the longest wait the tokens that ``dlm break`` expects.

    The status has only the first token of a cached lock. After a failure here, the advised command breaks nothing.
    """
    locks = lock_status(status)
    wait = locks["longest_blocked"] if locks else None
    if wait and wait.get("by"):
        with contextlib.suppress(VsyncError, TimeoutError), contextlib.closing(connect(url, "vsync")) as channel:
            row = channel.call("dlm", "show", {"name": wait["name"].encode()}, timeout)
            tokens = {(one["node"], one["session"], one["h"]): one["fence"] for one in row["holders"] or ()}
            for one in wait["by"]:
                one["fence"] = tokens.get((one["node"], one["session"], one["h"]), one["fence"])
