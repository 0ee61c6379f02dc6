"""Checks of the key store, and of the port for remote clients."""

from __future__ import annotations

from collections.abc import Iterator

from vsync.monitoring.health.finding import (
    Diagnosis,
    fresh_facts,
    names,
    warning,
)
from vsync.types.status.node import KeyStoreStatus, Status

_SEEN_AT_JOIN_PORTS = ("removed", "replaced", "missed_key")  #: ``join_ports`` reports these, and names a member


def check(status: Status) -> Iterator[Diagnosis]:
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
