"""Starts and stops the daemon of a place, and waits until its node is ready."""

from __future__ import annotations

import contextlib
import fcntl
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from vsync.client.client import connect
from vsync.errors import NotConnected, VsyncError
from vsync.install.system import run
from vsync.setup.place import Place, writing

__all__ = ["Daemon"]

STOP_S = 30.0
LOOK_S = 0.05

Status = Mapping[str, Any]


class Daemon:
    """The methods raise ``VsyncError``."""

    def __init__(self, place: Place) -> None:
        self._place = place
        self._child: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        """Do nothing if it runs."""
        place = self._place
        if place.log is None:
            run(["systemd-tmpfiles", "--create", "vsync.conf"])  # lets the service read its configuration
            run(["systemctl", "enable", "--now", "vsyncd"], remedy="; see journalctl -u vsyncd")
        elif self._pid() is None:
            command = [sys.executable, "-P", "-m", "vsync.daemon", "--config", str(place.config)]
            with writing(place.log), open(os.open(place.log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o640)) as log:
                self._child = subprocess.Popen(
                    command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd="/", start_new_session=True
                )

    def stop(self) -> None:
        """Return when it has ended."""
        if self._place.is_system:
            run(["systemctl", "stop", "vsyncd"])
        elif pid := self._pid():
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.kill(pid, signal.SIGTERM)
        end = time.monotonic() + STOP_S
        while self._pid() is not None:
            if time.monotonic() > end:
                raise VsyncError(f"a vsyncd still uses {self._place.state_dir}; stop it, and repeat the command")
            time.sleep(LOOK_S)

    def wait(self, lacks: Callable[[Status], str], seconds: float) -> Status:
        """Return the status as soon as ``lacks`` finds nothing in it."""
        end = time.monotonic() + seconds
        while True:
            try:
                with connect(self._place.socket, "vsync") as client:
                    while (why := lacks(status := client.status(brief=True))) and time.monotonic() < end:
                        time.sleep(LOOK_S)
                if not why:
                    return status
            except NotConnected:
                why = f"vsyncd does not answer; read {self._place.log or 'journalctl -u vsyncd'}"
                self._check_child()
            if time.monotonic() >= end:
                raise VsyncError(f"the node is not ready: {why}; the same command goes on from here")
            time.sleep(LOOK_S)

    def _check_child(self) -> None:
        """It may have ended because that of an earlier command was faster."""
        if self._child is not None and self._child.poll() is not None and self._pid() is None:
            assert self._place.log is not None
            said = _last_line(self._place.log)
            why = said.removeprefix("vsyncd: ") if said.startswith("vsyncd: ") else f"read {self._place.log}"
            raise VsyncError(f"vsyncd has ended: {why}; the same command starts it again")

    def _pid(self) -> int | None:
        """Return that of the process that has the state directory; 0 if it has not written that yet."""
        with contextlib.suppress(OSError), open(self._place.state_dir / "lock", "rb") as file:
            try:
                fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
            except BlockingIOError:
                text = file.read(32).strip()
                return int(text) if text.isdigit() else 0
        return None


def _last_line(path: Path) -> str:
    with contextlib.suppress(OSError), path.open("rb") as file:
        file.seek(max(path.stat().st_size - 4096, 0))
        return file.read().decode(errors="replace").strip().rpartition("\n")[2]
    return ""
