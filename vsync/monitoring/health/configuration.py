"""Compares the cluster with what this host declares, which counts again if all disks are lost."""

from __future__ import annotations

from collections.abc import Iterator

from vsync.helpers.text import setting
from vsync.monitoring.health.finding import Diagnosis, critical, warning
from vsync.types.status.declared import WAITED_FOR, Declared, differences, excess_ms
from vsync.types.status.node import Status


def check(status: Status) -> Iterator[Diagnosis]:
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
