"""Finds out whether a running node would survive its restart, by reading its configuration as the start would.

The text of an error stays here: it may quote a password, and all users of all nodes can read the facts.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Callable

from vsync.config.file import Settings, load, load_daemon
from vsync.config.plugins import load_services
from vsync.errors import VsyncError
from vsync.helpers.text import one_line
from vsync.runtime.reload import needs_restart
from vsync.transport.cluster_key import Keys
from vsync.transport.node_facts import Facts

LOOKS_PER_READ = 5  #: while all is well; a finding should go as soon as its cause has
KEYS_SHOWN = 200  #: characters


class NextStart:
    """``look`` can hang with a disk, so the node's thread only reads ``facts``."""

    def __init__(
        self, file: str, node: int, keys: Callable[[], Keys] | None = None, state_dir: str | None = None
    ) -> None:
        self._state_dir = state_dir
        self._keys = keys  # returns those in force
        self.facts: Facts = {}
        self._file, self._node, self._looks = os.path.abspath(file), node, 0
        self._started: Settings | None = None
        self._file_names_node = False  # else an argument of the daemon does
        if os.path.isfile(file):  # a pipe can be read only once
            with contextlib.suppress(VsyncError, OSError):
                self._started = self._load(node)
                self._file_names_node = self._load(None).cluster.node == node
            with contextlib.suppress(VsyncError, OSError):
                if state_dir == os.path.abspath(load_daemon(self._file, str(node)).state_dir):
                    self._state_dir = None  # the next start takes it from the file, too
        self._accepted = self._started and self._started.cluster.sections  # by the services

    def look(self) -> None:
        """Bring ``facts`` up to date, now and then."""
        self._looks += 1
        if self._started is not None and (self.facts or not self._looks % LOOKS_PER_READ):
            self.facts = self._judge(self._started)

    def _load(self, node: int | None) -> Settings:
        return load(self._file, node, state_dir=self._state_dir)

    def _judge(self, started: Settings) -> Facts:
        try:
            now = self._load(None if self._file_names_node else self._node)
            if now.cluster.node != self._node:
                return {"start_fails": True}  # its address and its state directory are another node's
            if now.cluster.sections != self._accepted:
                load_services(now.cluster)
                self._accepted = now.cluster.sections
        except (VsyncError, OSError):
            return {"start_fails": True}
        changed = needs_restart(started, now)
        changes = [(one_line(", ".join(keys))[:KEYS_SHOWN], how) for how, keys in changed.items()]
        if self._keys is not None and not now.managed and self._keys() != now.transport._keys:
            changes.append(("the cluster keys", "vsync keys reload"))
        return {"not_applied": changes} if changes else {}
