"""Checks of the key store, and of the port for remote clients."""

from __future__ import annotations

from collections.abc import Iterator

from vsync.health.finding import LOG, Finding, advice, fresh_facts, names, warning
from vsync.status.node import Status

__all__ = ["check"]


def check(status: Status) -> Iterator[Finding]:
    """Return the findings. A refused connection is none: anybody who reaches the port could raise the alarm."""
    if store := status.get("key_store"):
        if store["trouble"]:
            cause, _, remedy = store["trouble"].rpartition("; ")
            yield warning("keys", cause or remedy, remedy if cause else f"read the log ({LOG})")
        if store["changing_key"]:
            yield warning("keys", "a change of the cluster key is not finished", "run vsync keys rotate")
    remote = status.get("remote")
    if remote and remote["keys_error"]:
        cause, remedy = advice(remote["keys_error"], "copy it from another node")
        yield warning("keys", f"the former client keys stay in force: {cause}", remedy)
    if remote and remote["off"]:
        yield warning("configuration", remote["off"], "choose another policy, or remove [remote]")
    by_list: dict[str, list[int]] = {}
    for row in fresh_facts(status):
        if row.get("key_list"):
            by_list.setdefault(row["key_list"], []).append(row["id"])
    if len(by_list) > 1 and not store:  # a managed node serves by no list but the present one
        each = "; ".join(f"{which} at {names(status, nodes)}" for which, nodes in by_list.items())
        cause = f"the key lists differ, so a revoked client key may still work: {each}"
        yield warning("keys", cause, "copy the newest list to all nodes (vsync clients ls shows its fingerprint)")
