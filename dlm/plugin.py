"""The entry point in the group ``vsync.services``, by which ``vsyncd`` and the tools find the lock manager.

Each function imports its own part, so that neither side loads what only the other needs.
"""

from __future__ import annotations

import contextlib
import grp
import pwd
from dataclasses import replace
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from vsync.monitoring.extension import Extension
    from vsync.service import Service
    from vsync.types.views import ClusterConfig

__all__ = ["monitoring_part", "service"]


def monitoring_part() -> Extension:
    """Return what the commands of ``vsync`` need to show and drain locks."""
    from dlm import monitoring

    return monitoring


def service(config: ClusterConfig) -> Service:
    """Return a new lock manager for a node. It is pure, so the names of users and groups are looked up here."""
    from dlm.node.service import DlmService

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
