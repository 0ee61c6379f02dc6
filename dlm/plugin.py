"""The entry point in the group ``vsync.services``, by which ``vsyncd`` finds the lock manager."""

from __future__ import annotations

import contextlib
import grp
import pwd
from dataclasses import replace
from typing import Any

from dlm.node.service import DlmService
from vsync.service import Service
from vsync.types.views import ClusterConfig

__all__ = ["service"]


def service(config: ClusterConfig) -> Service:
    """Return a new lock manager for a node. It is pure, so the names of users and groups are looked up here."""
    section = config.sections.get(DlmService.name, {})
    if isinstance(spaces := section.get("lockspace"), dict):
        section = {**section, "lockspace": {name: _with_numbers(table) for name, table in spaces.items()}}
        config = replace(config, sections={**config.sections, DlmService.name: section})
    return DlmService(config)


def _with_numbers(table: Any) -> Any:
    """Return the table of a lockspace with numbers for owner and group. The service refuses what is wrong."""
    for key, entry_of in (("owner", pwd.getpwnam), ("group", grp.getgrnam)):
        if isinstance(table, dict) and isinstance(table.get(key), str):
            with contextlib.suppress(KeyError, ValueError):
                table = {**table, key: entry_of(table[key])[2]}
    return table
