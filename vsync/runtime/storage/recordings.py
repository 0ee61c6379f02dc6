"""Recordings of the flight recorder as files: ``<state_dir>/flight/<UTC time>-<why>.rec``.

The newest eight of each cause stay, so those that an operator asks for never displace that of a crash.
They contain the messages of the cluster, unencrypted, so only the daemon's user can read them.
"""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import vsync
from vsync.core.flight_recorder import Recorder, Recording
from vsync.errors import RecordingError
from vsync.helpers.clock import boot_us, wall_us
from vsync.helpers.logs import get_logger

KEPT = 8  #: files of one cause; older ones are removed
_NAME = re.compile(r"\d{8}T\d{6}\.\d{6}Z-[a-z0-9-]*\.rec")  # a file with any other name belongs to the user

_log = get_logger("vsync.node")


def _cause(path: Path) -> str:
    """Return why a recording was written, by the first word of the reason in its name."""
    word = path.stem.partition("-")[2].partition("-")[0]
    return {"crash": "crash", "asked": "operator", "sigusr2": "operator"}.get(word, "other")


class Recordings:
    """Writes what ``recorder`` keeps into ``folder``. Its methods are called by the node's thread."""

    def __init__(self, recorder: Recorder, folder: Path) -> None:
        self.recorder = recorder
        self._folder = folder

    def write(self, reason: str) -> Path | None:
        """Write now, before the node ends. Never raises; the log has what went wrong."""
        try:
            return self._write(self.recorder.take(), reason)
        except Exception as e:  # noqa: BLE001 - the node fails, and that failure must be reported, not this one
            _log.error("flight_not_recorded", reason=reason, error=str(e))
            return None

    def start(self, reason: str, done: Callable[[bool, dict[str, Any]], None] | None = None) -> None:
        """Write on another thread, so that the ring does not wait. That thread calls ``done(ok, answer)``."""
        recording, done = self.recorder.take(), done or (lambda ok, answer: None)

        def work() -> None:
            try:
                path = self._write(recording, reason)
                done(True, {"path": str(path), "bytes": path.stat().st_size})
            except Exception as e:  # noqa: BLE001 - the client that asked gets it
                fail(e)

        def fail(error: Exception) -> None:
            _log.error("flight_not_recorded", reason=reason, error=str(error))
            done(False, {"code": "failed", "message": f"the recording cannot be written: {error}"})

        try:
            threading.Thread(target=work, name="vsync-dump", daemon=True).start()
        except RuntimeError as e:  # this process may have no more threads
            fail(e)

    def _write(self, recording: Recording, reason: str) -> Path:
        now = datetime.now(UTC)
        about = {"reason": reason, "wall_us": wall_us(), "boot_us": boot_us(), "version": vsync.__version__}
        word = re.sub(r"[^a-z0-9]+", "-", reason.lower()).strip("-")[:40]
        path = self._folder / f"{now:%Y%m%dT%H%M%S.%f}Z-{word}.rec"
        try:
            self._folder.mkdir(mode=0o700, parents=True, exist_ok=True)
            temporary = path.with_suffix(".new")
            fd = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
            with open(fd, "wb") as file:
                for chunk in recording.chunks(**about):
                    file.write(chunk)
            temporary.rename(path)
            own = (each for each in self._folder.iterdir() if _NAME.fullmatch(each.name))
            for old in sorted(each for each in own if _cause(each) == _cause(path))[:-KEPT]:
                old.unlink(missing_ok=True)
        except OSError as e:
            raise RecordingError(f"{path}: {e.strerror or e}") from e
        _log.info("flight_recorded", path=str(path), reason=reason)
        return path
