"""What is wrong with a cluster, and what to do: the status of a node goes in, findings come out. Pure.

The checks make diagnoses, each with a code, and ``remedies`` adds the steps.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from vsync.monitoring.health import configuration, hosts, membership, network, services, sick_hosts, stores, votes
from vsync.monitoring.health.finding import CHECKS, Diagnosis, Finding, Level, Site, level
from vsync.monitoring.health.hosts import unreachable
from vsync.monitoring.health.remedies import with_remedy
from vsync.types.status.node import Status

__all__ = ["CHECKS", "Finding", "Level", "findings", "level", "unreachable"]

_CHECKS = (
    sick_hosts.check, membership.check, votes.check, network.check_join_ports, network.check, hosts.check,
    stores.check, services.check, configuration.check_keys, configuration.check_declared,
    configuration.check_versions,
)  # fmt: skip
#: Faults of this host that keep it from all other nodes. An earlier one explains the later ones.
_OWN_FAULTS = (
    "cloned",
    "replaced",
    "removed",
    "unlisted",
    "files_deleted",
    "address_lost",
    "missed_key",
    "address_taken",
)
_EFFECTS = ("address_unusable", "join_port_unusable", "next_start_fails", "key_change_unfinished", *_OWN_FAULTS)
#: A node that is too old refuses each ring with a current one, which looks like a sick host.
_EFFECTS_OF_OLD_NODE = ("absent_apart", "kept_out", "on_probation", "ring_unstable")


def findings(status: Status, site: Site | None = None, local: Sequence[Diagnosis] = ()) -> list[Finding]:
    """Return all that needs an operator now, the worst first. ``local``: what the files of the host show."""
    found = _without_effects([*local, *(each for check in _CHECKS for each in check(status))])
    found = [_explained_by_loss(each, status) for each in found]
    if any(each.code == "file_unusable" for each in local):  # it tells what the daemon only hints at
        found = [each for each in found if (each.code, each.node) != ("next_start_fails", status["node"]["name"])]
    if any(each.code == "copy_not_written" for each in found):  # likewise
        found = [each for each in found if (each.code, each.node) != ("disk_slow", status["node"]["name"])]
    site = site or Site.of(status)
    distinct = dict.fromkeys(with_remedy(each, site) for each in found)
    return sorted(distinct, key=lambda each: (-each.level, each.code not in _OWN_FAULTS, CHECKS.index(each.check)))


def _explained_by_loss(found: Diagnosis, status: Status) -> Diagnosis:
    """Packet loss can stop the ring's traffic but let a short probe through, which looks like a closed port."""
    ends = {row["id"] for row in status["nodes"] if row["name"] in (found.node, status["node"]["name"])}
    if found.code != "ring_port_closed" or ends.isdisjoint(network.lossy_hosts(status)):
        return found
    return replace(found, code="absent_lossy", cause=f"absent: {found.node}, {membership.SEPARATED_BY_LOSS}")


def _without_effects(found: list[Diagnosis]) -> list[Diagnosis]:
    """If this host is at fault, nobody must be sent to repair the others, or to override the quorum."""
    if any(each.code == "version_too_old" for each in found):
        found = [each for each in found if each.code not in _EFFECTS_OF_OLD_NODE]
    faults = [each for each in found if each.code in _OWN_FAULTS and each.level is Level.CRITICAL]
    if not faults:
        return found
    fault = min(faults, key=lambda each: (_OWN_FAULTS.index(each.code), not each.details.get("member")))
    kept = [fault]
    for each in found:
        if each.code in _EFFECTS or each.check in ("members", "refused", "paths"):
            continue
        if each.check != "quorum":
            kept.append(each)
        elif fault.check != "quorum":
            kept.append(replace(each, code="no_quorum_here") if each.level is Level.CRITICAL else each)
    return kept
