"""Checks of the copies of the facts. ``services`` reports disks that hold up calls."""

from __future__ import annotations

from collections.abc import Iterator

from vsync.health.finding import Diagnosis, critical, is_primary, names, warning
from vsync.helpers.text import duration
from vsync.status.locks import ServiceFinding
from vsync.status.node import Status
from vsync.status.stores import STALLED_US, StoreStatus

STORE = "facts"
FACTS = "job records, counters and lockspaces"
FETCHING_US = 5_000_000  #: For this time after a view change, a new disk normally lacks its copy.


def facts_of(status: Status) -> StoreStatus | None:
    """Return the store of the lock table's facts. A daemon of 0.6.0 has none, nor has a node without locks."""
    return status.get("stores", {}).get(STORE)


def outdated(status: Status) -> list[ServiceFinding]:
    """Return the lock manager's finding about a loss that nobody has accepted, if there is one."""
    rows = status["services"].get("dlm", {}).get("findings", ())
    return [row for row in rows if row.get("code") == "facts_outdated"]


def check(status: Status) -> Iterator[Diagnosis]:
    """Return the diagnoses."""
    store, me = facts_of(status), status["node"]["name"]
    if store is None:
        return
    if store["problem"]:
        yield warning("disk", "copy_not_written", f"{me} cannot write its copy of {FACTS}: {store['problem']}", me)
    elif store["writing_us"] >= STALLED_US:
        cause = f"{me} has been writing its copy of {FACTS} for {duration(store['writing_us'])}"
        yield warning("disk", "copy_not_written", f"{cause}, so its disk is slow or hangs", me)
    if not is_primary(status):
        return
    if store["waits_for_copies"]:
        cause = f"no locks are granted: the lock table was lost, and too few members have a copy of its {FACTS}"
        absent = [row["name"] for row in status["nodes"] if row["votes"] and not row["member"]]
        yield critical("quorum", "waits_for_copies", cause, *absent)
    elif not store["has_copy"] and (status["since_us"] or 0) >= FETCHING_US:
        yield warning("disk", "no_copy", f"the disk of {me} has no copy of {FACTS} yet", me)
    if store["without_disks"]:
        nodes = names(status, store["without_disks"])
        cause = f"job records and counters are refused, because there is no state_dir on {nodes}"
        yield warning("configuration", "no_state_dir", cause, nodes)


def why_not_durable(status: Status, store: StoreStatus) -> str:
    """Return why a crash of all nodes can lose facts, although the disks survive. Empty if it cannot."""
    if store["former_release"]:
        return f"until the upgrade of {names(status, store['former_release'])}"
    if store["without_disks"]:
        return f"without a state_dir on {names(status, store['without_disks'])}"
    if not store["has_disk"] and len(status["nodes"]) == 1:
        return "without a state_dir"
    policy = status["quorum"]["policy"]
    if policy in ("two_node", "none"):
        return f"under the quorum policy {policy}"
    # The store knows only the members since this process started. A node of 0.6.0 would begin with an empty table.
    versions = {row["id"]: str(version) for row in status.get("facts", ()) if (version := row.get("version"))}
    upgraded = {node for node, version in versions.items() if not version.startswith("0.6.")}
    unknown = [row["id"] for row in status["nodes"] if not row["member"] and row["id"] not in upgraded]
    return f"if {names(status, unknown)} still {'runs' if len(unknown) == 1 else 'run'} 0.6.0" if unknown else ""
