"""The settings ``states.*``. The service ``states`` stores them, and ``nodes`` all other cluster-wide settings."""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Any

from vsync.errors import RequestFailed
from vsync.helpers.timeouts import countdown
from vsync.ipc.channel import Channel
from vsync.types.limits import STATES_PREFIX

_DELAYS = frozenset({"wait", "again", "backpressure"})
_PAUSE_S = 0.02


def read_limits(channel: Channel, timeout: float | None) -> dict[str, int]:
    """Return the limits that the node applies. A node of 0.7.0 does not report them."""
    try:
        return dict(channel.call("states", "limits", {}, timeout)["settings"])
    except RequestFailed as error:
        if error.code != "unknown_verb":
            raise
        return {}


def divide(values: Mapping[str, Any], in_effect: Mapping[str, int]) -> tuple[dict[str, Any], dict[str, Any]]:
    """Return the limits and the other settings. One of the two is empty, because no step could change both.

    Unchanged limits may accompany other settings, so that a program can pass back all that it has read.
    """
    limits = {key: value for key, value in values.items() if str(key).startswith(STATES_PREFIX)}
    others = {key: value for key, value in values.items() if key not in limits}
    if others and any(key not in in_effect or in_effect[key] != value for key, value in limits.items()):
        remedy = f"change {', '.join(limits)} separately"
        raise RequestFailed("invalid", f"the limits of states cannot change together with other settings: {remedy}")
    return {} if others else limits, others


def change_limits(channel: Channel, limits: Mapping[str, Any], timeout: float | None) -> dict[str, int]:
    """Return all limits when a quorum has stored these. Raises ``RequestFailed`` or ``TimeoutError``."""
    rest = countdown(timeout)
    while True:
        try:
            return dict(channel.call("states", "set_limits", {"settings": dict(limits)}, rest())["settings"])
        except RequestFailed as error:
            if error.code == "unknown_verb":
                text = (
                    "the limits of states cannot be set for all nodes yet: first upgrade this node and all others"
                )
                raise RequestFailed("older_node", text) from None
            if error.code not in _DELAYS:
                raise
            time.sleep(_PAUSE_S)
            if rest() == 0:
                raise TimeoutError(f"the change of the limits is not confirmed: {error.message}") from None


def with_limits(listing: Mapping[str, Any], limits: Mapping[str, int]) -> dict[str, Any]:
    """Add the limits to what the service ``nodes`` has said about the settings."""
    return {**listing, "settings": {**listing["settings"], **limits}}
