"""What ``vsyncd`` does on SIGHUP: it applies log settings and keys, and says what other changes need."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from vsync.config.file import DaemonConfig, Settings
from vsync.errors import RequestFailed, VsyncError
from vsync.helpers.logs import get_logger, set_format

_log = get_logger("vsync.daemon")

#: The last one is no key, and counts only through the paths.
_APPLIED = ("log_level", "log_format", "base")
_RESTART = "restart this node"
_ALL_AT_ONCE = "stop all nodes, then start them with the new value"
_SHARED = "vsync config show prints the values in effect; vsync config set changes them on all nodes"
#: By the beginning of a key. All other keys need a restart.
_REMEDIES = {
    "cluster.name": _ALL_AT_ONCE,
    "cluster.engine": _ALL_AT_ONCE,
    "cluster.transport": _ALL_AT_ONCE,
    "nodes": "use vsync nodes to show or change the node list in effect",
    "timing.": _SHARED,
    "locks.": _SHARED,
    "quorum.": _SHARED,
    "states.": _SHARED,
}


def reload(
    started: Settings, read: Callable[[], Settings], reload_keys: Callable[[], object], level: str | None
) -> None:
    """Read the configuration again. ``level`` comes from the command line, and goes before that of the file."""
    try:
        settings = read()
    except VsyncError as e:
        _log.error("not_reloaded", error=str(e))
        return
    level = level or settings.daemon.log_level
    root = logging.getLogger()
    root.setLevel(min(root.level, logging.getLevelNamesMapping()[level.upper()]))  # either level shows the report
    set_format(settings.daemon.log_format)
    try:
        reload_keys()
    except VsyncError as e:
        if not (isinstance(e, RequestFailed) and e.code == "managed"):
            _log.error("keys_not_changed", error=str(e))
    remedies = not_applied(started, settings)
    if level != settings.daemon.log_level != started.daemon.log_level:
        remedies["restart this node without --log-level"] = ["daemon.log_level"]
    for remedy, keys in remedies.items():
        _log.warning("settings_not_applied", changed=", ".join(keys), remedy=remedy)
    _log.info("reloaded", log_level=level)
    root.setLevel(level.upper())


def reload_log_settings(daemon: DaemonConfig, level: str | None) -> None:
    """For a daemon that has no node yet. Its node will read the other settings when it starts."""
    level = level or daemon.log_level
    set_format(daemon.log_format)
    logging.getLogger().setLevel(level.upper())
    _log.info("reloaded", log_level=level)


def not_applied(started: Settings, now: Settings) -> dict[str, list[str]]:
    """Return the changed keys that a reload does not apply, by remedy. Values stay out: some are passwords."""
    old, new = _by_key(started), _by_key(now)
    found: dict[str, list[str]] = {}
    for key in sorted(old.keys() | new.keys()):
        if old.get(key) != new.get(key) and not (key == "nodes" and now.cluster._stored_peers):
            remedy = next((text for start, text in _REMEDIES.items() if key.startswith(start)), _RESTART)
            found.setdefault(remedy, []).append(key)
    return found


def needs_restart(started: Settings, now: Settings) -> dict[str, list[str]]:
    """As ``not_applied``, without the keys that commands change in a running cluster."""
    return {how: keys for how, keys in not_applied(started, now).items() if how in (_RESTART, _ALL_AT_ONCE)}


def _by_key(settings: Settings) -> dict[str, Any]:
    cluster, transport = settings.cluster, settings.transport
    return {
        "cluster.name": cluster.cluster,
        "cluster.engine": transport.kind == "corosync",
        "cluster.transport": transport.kind,
        "cluster.mtu": transport.mtu,
        "daemon.log_file": settings.daemon.log_file,
        "nodes": cluster.peers,
        "node.id": cluster.node,
        "node.listen": transport.listen,
        **cluster._settings.by_key(),
        **{f"daemon.{key}": value for key, value in asdict(settings.daemon).items() if key not in _APPLIED},
        **{f"{name}.{key}": value for name, table in cluster.sections.items() for key, value in table.items()},
    }
