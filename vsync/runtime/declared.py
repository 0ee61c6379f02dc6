"""Follows what a running node's host declares: playbooks rewrite the files without restarting the daemon."""

from __future__ import annotations

import contextlib
from pathlib import Path
from typing import Any

from vsync.cluster.keystore import wishes
from vsync.cluster.keystore.folder import Folder
from vsync.config.file import declared_settings
from vsync.core.core import Core
from vsync.errors import VsyncError
from vsync.helpers.logs import get_logger
from vsync.runtime.gauges import edition
from vsync.types.settings import Settings
from vsync.types.status.node import WAITED_FOR, Declared, differences, excess_ms

_log = get_logger("vsync.seeds")


class Declarations:
    """``look`` can hang with a disk, so the node's thread only calls ``status``.

    ``given``: the wishes of an embedded node. A daemon has its own in the state directory.
    """

    def __init__(self, core: Core, state_dir: str | None, file: str, given: wishes.Wishes | None) -> None:
        self._core, self._state_dir, self._file, self._given = core, state_dir, file, given
        self._wishes = given  # ``None``: the host has no seeds
        self._secret_differs = False
        self._settings: dict[str, Any] = {}
        self._seen: object = None
        self._logged: object = {}, 0
        self.look()

    def status(self) -> Declared | None:
        """Return ``None`` if the host has no seeds."""
        if (wished := self._wishes) is None:
            return None
        settings, agreed = self._settings, self._core.node_list.settings
        wait_ms = sum((Settings().by_key() | settings)[key] for key in WAITED_FOR)
        in_force = agreed.by_key() if agreed else {}
        return {
            "autopilot": wished.autopilot,
            "settings": settings,
            "wait_ms": wait_ms,
            "in_force": in_force,
            "secret_differs": self._secret_differs,
        }

    def look(self) -> None:
        """Read the files if anything has changed, and log new differences. An unusable file has its own finding."""
        if self._state_dir is None:
            return
        state_dir = Path(self._state_dir)
        files: list[str | Path] = [self._file, state_dir / wishes.FILE, Folder(state_dir).path / "present"]
        seen = *map(edition, files), self._core.node_list
        if seen == self._seen:
            return
        self._seen = seen
        with contextlib.suppress(VsyncError, OSError):
            if self._given is None:
                self._wishes = wishes.Wishes.read(state_dir)
            if self._wishes is not None:
                self._settings = declared_settings(self._file) if seen[0] else self._settings
                self._compare(state_dir, self._wishes)

    def _compare(self, state_dir: Path, wished: wishes.Wishes) -> None:
        declared, stored = self.status(), Folder(state_dir).read()
        if declared and stored and (autopilot := stored.store.autopilot):
            self._secret_differs = autopilot.secret not in (None, wished.secret, wished.literal)  # None: revoked
            differ = differences(declared, {key: getattr(autopilot, key) for key in declared["autopilot"]})
            if (found := (differ, excess_ms(declared))) == self._logged:
                return
            self._logged = found
            for key, (wanted, in_force) in differ.items():
                _log.warning("declaration_differs", key=key, declared=wanted, in_force=in_force)
            if found[1]:
                _log.warning("declared_times_short", by_ms=found[1])
