"""Named sets of timers, which commands accept as ``--timers NAME``. Pure.

Commands turn a preset into ordinary settings. No node, file or message has its name, so it works with nodes of
every release, and a later release can change its values without affecting a running cluster.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, NamedTuple

__all__ = ["CALM", "PRESETS", "Preset", "lease_advice"]

_KEEP_LEASES = 5  #: as with ``vsync init``; ``vsync check`` warns below four
_SPARE_MS = 600  #: by which the default lease outlasts the token timeout and the consensus timeout


class Preset(NamedTuple):
    """Lower bounds of the timers. A longer timer was chosen for a reason, such as corosync, so it stays."""

    name: str
    token_ms: int
    lease_ms: int

    def changes(self, settings: Mapping[str, Any]) -> dict[str, Any]:
        """Return the settings that must be raised. Both are keyed as in ``Settings.by_key``."""
        least = {"timing.token_ms": self.token_ms, "timing.lease_ms": self.lease_ms}
        if settings["timing.token_ms"] < self.token_ms:
            view_change_ms = self.token_ms + settings["timing.consensus_ms"]
            least["timing.lease_ms"] = max(self.lease_ms, view_change_ms + _SPARE_MS)
        if settings["timing.keep_ms"]:  # 0 disables kept locks
            least["timing.keep_ms"] = _KEEP_LEASES * least["timing.lease_ms"]
        return {key: ms for key, ms in least.items() if settings[key] < ms}


def lease_advice(settings: Mapping[str, Any], remedy: str = "run vsync config set timing.lease_ms={ms}") -> str:
    """Return what a command says after it has applied a preset, or nothing if the lease is long enough."""
    ms = math.ceil(2 * settings["timing.token_ms"])
    if settings["timing.lease_ms"] >= ms:
        return ""
    return (
        "The guarantees about sick hosts need a lease of at least twice the token timeout. "
        f"If you rely on them, {remedy.format(ms=ms)}."
    )


#: For busy hosts: a daemon may stall for longer before it is excluded, and failover takes longer.
CALM = Preset("calm", token_ms=3000, lease_ms=5000)
PRESETS = {CALM.name: CALM}
