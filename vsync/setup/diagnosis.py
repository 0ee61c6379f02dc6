"""What the files and the network of this host tell ``vsync check``: why its daemon does not run, or must not."""

from __future__ import annotations

import contextlib
import os
import shlex
import subprocess
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass, replace
from importlib.util import find_spec
from pathlib import Path
from typing import TypeVar

import vsync
from vsync.config.file import DEFAULT_SOCKET
from vsync.config.plugins import DISTRIBUTION, PREVIOUS_DISTRIBUTION, is_installed_under_both_names
from vsync.errors import VsyncError
from vsync.health.finding import Diagnosis, Finding, fresh_facts, is_primary, warning
from vsync.health.remedies import with_remedy
from vsync.health.steps import Site
from vsync.health.versions import pending_restart
from vsync.helpers.url import parse
from vsync.ipc.portability import has_systemd
from vsync.ipc.socket_channel import url_of
from vsync.setup.host_network import network_faults
from vsync.setup.place import Place
from vsync.status.node import Status

PATIENCE_S = 8.0  #: at least, for the disk and the other nodes; monitoring systems end a plugin after 10 s
_NOT_AT_BOOT = ("disabled", "masked", "enabled-runtime", "linked", "linked-runtime")

_T = TypeVar("_T")


@dataclass(frozen=True, slots=True)
class LocalHost:
    """The daemon that is checked. ``place`` is ``None`` if its files are unknown or on another host."""

    url: str
    place: Place | None = None
    systemd: bool = False

    @classmethod
    def find(cls, url: str | None, folder: str | None) -> LocalHost:
        """Find the files by ``--dir``, or else by the socket. Raises ``VsyncError``."""
        if folder is not None:
            place = Place.of(folder)
            return cls(str((_in_time(place.configured) or place).socket), place)
        url = url_of(url)
        address = parse(url)
        socket = Path() if address.hosts else Path(address.path)
        systemd = socket == DEFAULT_SOCKET and has_systemd()
        with contextlib.suppress(VsyncError):  # this user is not root, or the path cannot be a --dir
            if systemd:
                return cls(url, Place.of(None), systemd)
            place = Place.of(str(socket.parent))
            has_files = any(path and os.path.exists(path) for path in (place.config, place.log))
            if socket.name == place.socket.name and has_files:
                return cls(url, place)
        return cls(url, None, systemd)

    def site(self, told: Site) -> Site:
        """Return ``told`` with what this host shows about how its daemon is run."""
        if self.systemd:
            return replace(told, systemd=True, directory="")
        if self.place is None:
            return replace(told, systemd=told.systemd and has_systemd())
        is_default = url_of(None).removeprefix("unix://") == self.url.removeprefix("unix://")
        return replace(told, systemd=False, directory=str(self.place.config.parent), needs_url=not is_default)

    def why_not_running(self, timeout: float) -> Finding | None:
        """Return why there is no daemon, if this user can find that out."""
        if (place := self.place) is None:
            return None
        from vsync.setup.faults import of_stopped_node  # loads TLS, which a healthy node does not need

        found = _in_time(lambda: of_stopped_node(place), timeout)
        return found and with_remedy(found[0], self.site(found[1]))

    def beside_daemon(self, status: Status, timeout: float) -> list[Diagnosis]:
        """Return what the running daemon cannot know, or does not tell every user."""
        looks = (self._file_faults, self._network_faults, self._installation_faults)
        return _in_time(lambda: [found for look in looks for found in look(status)], timeout) or []

    def _installation_faults(self, status: Status) -> list[Diagnosis]:
        """A command that does not find the node's files may be in a container, with an installation of its own."""
        if self.place is None and not self.systemd:
            return []
        found, name = list(pending_restart(status, vsync.__version__)), status["node"]["name"]
        if self.systemd and (state := _unit_file_state()) in _NOT_AT_BOOT:
            cause = f"the service vsyncd is {state} on {name}, so it will not start at the next boot"
            found.append(warning("daemon", "service_disabled", cause, name, how=state))
        return found

    def _network_faults(self, status: Status) -> list[Diagnosis]:
        with contextlib.suppress(OSError):
            return [] if parse(self.url).hosts else list(network_faults(status))
        return []

    def _file_faults(self, status: Status) -> list[Diagnosis]:
        own = [row for row in fresh_facts(status) if row["local"]]
        has_address_trouble = any(map(status.get("transport", {}).get, ("warnings", "lost_addresses")))
        is_well = is_primary(status) and not has_address_trouble and not any(row.get("start_fails") for row in own)
        if (place := self.place) is None or is_well:
            return []
        from vsync.setup.faults import of_running_node

        try:
            found = of_running_node(place, status)
        except (VsyncError, OSError):  # this user may not read the files
            return []
        return [found] if found else []


def environment_faults() -> list[Finding]:
    """Return what is wrong with the Python environment of this command. It needs no daemon."""
    if not is_installed_under_both_names():
        return []
    cause = (
        f"the distributions {PREVIOUS_DISTRIBUTION} and {DISTRIBUTION} are both installed in {sys.prefix}; "
        "they own the same files, so uninstalling only one of them breaks the other"
    )
    with_pip = sys.executable, "-m", "pip", "uninstall", "-y"
    with_uv = "uv", "pip", "uninstall", "--python", sys.executable  # its environments have no pip
    command = shlex.join([*(with_pip if find_spec("pip") else with_uv), PREVIOUS_DISTRIBUTION, DISTRIBUTION])
    return [with_remedy(warning("versions", "installed_twice", cause, command=command), Site())]


def _unit_file_state() -> str:
    """Return what ``systemctl is-enabled`` prints for the service; nothing if there is no such unit."""
    with contextlib.suppress(OSError, subprocess.TimeoutExpired):
        done = subprocess.run(["systemctl", "is-enabled", "vsyncd"], capture_output=True, text=True, timeout=2)
        return done.stdout.strip()
    return ""


def _in_time(look: Callable[[], _T], timeout: float = 0) -> _T | None:
    """Return the result, or ``None`` if the files cannot be read or their disk hangs."""
    result: Future[_T] = Future()

    def run() -> None:
        try:
            result.set_result(look())
        except Exception as error:  # noqa: BLE001 - the caller's thread raises it
            result.set_exception(error)

    threading.Thread(target=run, name="vsync-check", daemon=True).start()
    try:
        return result.result(max(timeout, PATIENCE_S))
    except (VsyncError, OSError):
        return None
