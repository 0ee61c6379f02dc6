"""Checks that the hosts agree: on what they declare, on keys, and on versions."""

from __future__ import annotations

import re
from collections.abc import Iterator

from vsync.errors import OLDEST_RELEASE
from vsync.helpers.text import setting
from vsync.monitoring.health.finding import Diagnosis, critical, fresh_facts, names, warning
from vsync.types.status.node import WAITED_FOR, Declared, KeyStoreStatus, Status, differences, excess_ms

# -- declarations ----------------------------------------------------------------------------------------------
# Compares the cluster with what this host declares, which counts again if all disks are lost.


def check_declared(status: Status) -> Iterator[Diagnosis]:
    """Return findings about what this host declares, or about its lack of seeds."""
    store, name = status.get("key_store"), status["node"]["name"]
    autopilot = store.get("autopilot") if store else None
    if declared := status.get("declared"):
        yield from (too_short := list(short_wait(status)))
        files = status["services"].get("nodes", {}).get("settings", ())
        own = [row for row in files if row["id"] == status["node"]["id"]]
        told = {*(row["key"] for row in own), *(WAITED_FOR if too_short else ())}  # by other findings
        for key, (wanted, in_force) in differences(declared, autopilot or {}).items():
            if key not in told:
                yield _difference(declared, name, key, wanted, in_force)
        if declared.get("secret_differs"):
            cause = f"the join secret of {name} is not the cluster's, so it could not return after losing its disk"
            hint = (
                f"give {name} the cluster's secret; or make its secret the cluster's, with vsync autopilot set "
                "and --secret-variable or --secret-file"
            )
            yield warning("configuration", "join_secret_differs", cause, name, hint=hint)
    elif "declared" in status and autopilot and autopilot["admits"] and autopilot["remove_after_ms"]:
        cause = f"{name} has no seeds, so it would stay out if autopilot removed it after a long absence"
        hint = f"run vsync up on {name} with the cluster's seeds and join secret; pass seeds= to an embedded node"
        yield warning("configuration", "seeds_missing", cause, name, hint=hint)


def short_wait(status: Status) -> Iterator[Diagnosis]:
    """Return a finding if a cluster that this host founds could grant a lock that a program still holds.

    It is only a warning if the host declares neither time.
    """
    if (declared := status.get("declared")) and (excess := excess_ms(declared)):
        name, in_force = status["node"]["name"], declared["in_force"]
        cause = (
            f"the cluster's lease and keep time exceed those declared on {name} by {excess / 1000:g} s; if all "
            "disks are lost, a new cluster can grant locks that programs still hold"
        )
        lines = " and ".join(f"{key.removeprefix('timing.')} = {setting(in_force[key])}" for key in WAITED_FOR)
        hint = f"write {lines} under [timing] in the configuration file of every present and future host"
        report = warning if declared["settings"].keys().isdisjoint(WAITED_FOR) else critical
        yield report("configuration", "declared_times_short", cause, name, hint=hint)


def _difference(declared: Declared, name: str, key: str, wanted: object, in_force: object) -> Diagnosis:
    if key in declared["settings"]:
        what, command = f"{key}={setting(wanted)}", "vsync config set"
    else:
        option, unit = key.removesuffix("_ms").replace("_", "-"), "ms" if key.endswith("_ms") else ""
        what, command = f"--{option} {wanted}{unit}", "vsync autopilot set"
        in_force = f"{in_force}{unit}" if in_force else "none"
    cause = f"{name} declares {what}, but the cluster has {setting(in_force)}"
    hint = f"correct the declaration, or change the cluster: {command} {what}"
    return warning("configuration", "declaration_differs", cause, name, hint=hint)


# -- remote ----------------------------------------------------------------------------------------------------
# Checks of the key store, and of the port for remote clients.

_SEEN_AT_JOIN_PORTS = ("removed", "replaced", "missed_key")  #: ``network`` reports these, and names a member


def check_keys(status: Status) -> Iterator[Diagnosis]:
    """Return the diagnoses. A refused connection is none: anybody who reaches the port could raise the alarm."""
    if store := status.get("key_store"):
        yield from _key_store(status, store)
    remote = status.get("remote")
    if remote and remote["keys_error"]:
        yield warning(
            "keys", "key_list_unusable", f"the previous client keys remain in effect: {remote['keys_error']}"
        )
    if remote and remote["off"]:
        yield warning("configuration", "remote_off", remote["off"])
    by_list: dict[str, list[int]] = {}
    for row in fresh_facts(status):
        if row.get("key_list"):
            by_list.setdefault(row["key_list"], []).append(row["id"])
    if len(by_list) > 1 and not store:  # a managed node serves by no list but the present one
        each = "; ".join(f"{which} at {names(status, nodes)}" for which, nodes in by_list.items())
        cause = f"the key lists differ, so a revoked client key may still work: {each}"
        yield warning("keys", "key_lists_differ", cause)


def _key_store(status: Status, store: KeyStoreStatus) -> Iterator[Diagnosis]:
    if problem := store.get("problem"):
        if problem["code"] not in _SEEN_AT_JOIN_PORTS:
            yield warning("keys", problem["code"], problem["cause"], status["node"]["name"], hint=problem["hint"])
    elif store["trouble"]:
        yield warning("keys", "key_store_stuck", store["trouble"])
    if store["changing_key"]:
        absent = (row["name"] for row in status["nodes"] if not row["member"])
        yield warning("keys", "key_change_unfinished", "a change of the cluster key is not finished", *absent)


# -- upgrades --------------------------------------------------------------------------------------------------
# Which nodes still need the upgrade.

_STAGES = ("dev", "a", "b", "rc", None, "post")
_VERSION = re.compile(r"(\d{1,9}(?:\.\d{1,9})*)(?:\.?(dev|a|b|rc|post)(\d{1,9}))?")


def check_versions(status: Status) -> Iterator[Diagnosis]:
    """Return a finding while the nodes run different versions.

    The ring cannot recognize every release that is too old, but each node reports its version.
    """
    if too_old := [row for row in fresh_facts(status) if _order(row["version"])[0] < _order(OLDEST_RELEASE)[0]]:
        each = (f"{row['name']} runs {row['version']}" for row in too_old)
        cause = f"{', '.join(each)}, but this release works only with {OLDEST_RELEASE} or later"
        yield critical("versions", "version_too_old", cause, *(row["name"] for row in too_old))
    elif pending := pending_upgrade(status):
        each = (f"{version} at {', '.join(nodes)}" for version, nodes in _by_version(status))
        yield warning("versions", "versions_differ", f"versions differ: {'; '.join(each)}", pending=pending)


def pending_upgrade(status: Status) -> str:
    """Return the nodes that are older than the newest one, as in ``b, c to 0.7.0``; empty if there are none."""
    versions = _by_version(status)
    older = [node for _, nodes in versions[:-1] for node in nodes]
    return f"{', '.join(older)} to {versions[-1][0]}" if older else ""


def pending_restart(status: Status, installed: str) -> Iterator[Diagnosis]:
    """Return a finding if this node's daemon is older than the release that is ``installed`` on its host."""
    for row in fresh_facts(status):
        if row["id"] == status["node"]["id"] and _order(row["version"]) < _order(installed):
            cause = f"{installed} is installed on {row['name']}, but its daemon still runs {row['version']}"
            yield warning("versions", "restart_pending", cause, row["name"])


def _by_version(status: Status) -> list[tuple[str, list[str]]]:
    """Return each version with the names of the nodes that run it, oldest first."""
    nodes: dict[str, list[str]] = {}
    for row in fresh_facts(status):
        nodes.setdefault(row["version"], []).append(row["name"])
    return [(version, nodes[version]) for version in sorted(sorted(nodes), key=_order)]


def _order(version: str) -> tuple[list[int], int, int]:
    """Return a sort key. A version that cannot be parsed counts as the oldest."""
    match = _VERSION.match(version)
    if match is None:
        return [], 0, 0
    release, stage, number = match.groups()
    return [int(part) for part in release.split(".")], _STAGES.index(stage), int(number or 0)
