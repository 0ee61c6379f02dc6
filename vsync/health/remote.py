"""Checks of the port for remote clients."""

from __future__ import annotations

from collections.abc import Iterator

from vsync.health.finding import Finding, Status, advice, warning

__all__ = ["check"]


def check(status: Status) -> Iterator[Finding]:
    """Return the findings. A refused connection is none: anybody who reaches the port could raise the alarm."""
    remote = status.get("remote", {})
    if remote.get("keys_error"):
        cause, remedy = advice(remote["keys_error"], "copy it from another node")
        yield warning("keys", f"the former client keys stay in force: {cause}", remedy)
    if remote.get("off"):
        yield warning("configuration", remote["off"], "choose another policy, or remove [remote]")
