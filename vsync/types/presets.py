"""Named sets of timers, which commands accept as ``--timers NAME``. Pure.

Commands turn a preset into ordinary settings. No node, file or message has its name, so it works with nodes of
every release, and a later release can change its values without affecting a running cluster.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from vsync.types.timing import KEEP_LEASES

__all__ = ["CALM", "PRESETS", "Preset"]

_LEASE_TOKENS = 2  #: the guarantees about sick hosts need a lease of so many token timeouts
_SPARE_MS = 600  #: by which the default lease outlasts the token timeout and the consensus timeout


class Preset(NamedTuple):
    """Lower bounds of the timers. A longer timer was chosen for a reason, such as corosync, so it stays."""

    name: str
    token_ms: int

    @property
    def lease_ms(self) -> int:
        """The lease that goes with the token timeout."""
        return _LEASE_TOKENS * self.token_ms

    def changes(self, settings: Mapping[str, Any]) -> dict[str, Any]:
        """Return the settings that must be raised. Both are keyed as in ``Settings.by_key``."""
        token_ms = max(self.token_ms, settings["timing.token_ms"])
        least = {"timing.token_ms": token_ms, "timing.lease_ms": _LEASE_TOKENS * token_ms}
        if settings["timing.token_ms"] < token_ms:
            view_change_ms = token_ms + settings["timing.consensus_ms"]
            least["timing.lease_ms"] = max(self.lease_ms, view_change_ms + _SPARE_MS)
        if settings["timing.keep_ms"]:  # 0 disables kept locks
            least["timing.keep_ms"] = KEEP_LEASES * least["timing.lease_ms"]
        return {key: ms for key, ms in least.items() if settings[key] < ms}


#: For busy hosts: a daemon may stall for longer before it is excluded, and failover takes longer.
CALM = Preset("calm", token_ms=3000)
PRESETS = {CALM.name: CALM}
