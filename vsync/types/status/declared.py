"""What a host with seeds would give a new cluster, and how that differs from the cluster that it is in."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NotRequired, TypedDict

WAITED_FOR = ("timing.lease_ms", "timing.keep_ms")  #: a new cluster waits for their sum before its first grant


class Declared(TypedDict):
    """Settings have the keys of ``vsync config show``."""

    autopilot: dict[str, int]  #: the options that were specified, with the keys of ``AutopilotStatus``
    settings: dict[str, Any]  #: those that the configuration file names
    wait_ms: float  #: of a cluster that this host founds, with the defaults for what the file omits
    in_force: dict[str, Any]  #: all settings of the present cluster; empty until it has agreed on them
    secret_differs: NotRequired[bool]  #: the cluster admits hosts by a different join secret than this host's


def differences(declared: Declared, autopilot: Mapping[str, Any]) -> dict[str, tuple[Any, Any]]:
    """Return the declared value and the one in force, by key. ``autopilot`` is the cluster's, or empty."""
    wanted, in_force = declared["autopilot"] | declared["settings"], {**autopilot, **declared["in_force"]}
    return {key: (value, in_force[key]) for key, value in wanted.items() if in_force.get(key, value) != value}


def excess_ms(declared: Declared) -> float:
    """Return for how long locks of the present cluster could outlast the wait of one that this host founds."""
    if not (declared["autopilot"].get("expect") and declared["in_force"]):
        return 0
    locks_last: float = sum(declared["in_force"][key] for key in WAITED_FOR)
    return max(locks_last - declared["wait_ms"], 0)
