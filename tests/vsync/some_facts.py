"""What a node may say of itself."""

from __future__ import annotations

FACTS = {
    "version": "0.7.0", "incarnation": 1, "uptime_us": 5, "wall_us": 1 << 50, "view": "1.5", "members": [1, 2],
    "primary": True, "hears": [1], "links_down": [], "ended": None, "file": b"",
    "pauses": {"count": 0, "last_us": 0, "last_ago_us": None, "longest_us": 0},
    "disk": {"state": "ok", "free_bytes": 1 << 30, "slow_writes": 0, "slow_us": 0, "slow_ago_us": None},
    "descriptors": {"open": 30, "limit": 1024, "short": False},
}  # fmt: skip
