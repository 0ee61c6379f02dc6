"""Reads and writes the files in which services save their state at a graceful stop (``vsync.core.saved_state``).

Nothing here is fatal: without its file, a service starts as it would after a crash.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

from vsync.core.saved_state import UnusableFile
from vsync.helpers.clock import boot_us
from vsync.helpers.logs import get_logger

__all__ = ["SavedFiles"]

_SUFFIX = ".saved"

_log = get_logger("vsync.node")


class SavedFiles:
    """The files ``SERVICE.saved`` of one state directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory.absolute()

    def read(self) -> dict[str, bytes | UnusableFile]:
        """Return each file by the name of its service, or the reason why it cannot be read."""
        found: dict[str, bytes | UnusableFile] = {}
        for path in self._directory.glob(f"*{_SUFFIX}"):
            try:
                found[path.stem] = path.read_bytes()
            except OSError as error:
                found[path.stem] = UnusableFile(f"cannot be read: {error.strerror or error}")
        return found

    def write(self, service: str, pieces: Iterable[bytes]) -> None:
        """Write a file durably, or log why that has failed. A partial file is removed: the disk may be full."""
        path, began = self._directory / f"{service}{_SUFFIX}", boot_us()
        temporary = path.with_name(f"{path.name}.new")
        try:
            with open(os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600), "wb") as file:
                file.writelines(pieces)
                file.flush()
                os.fsync(file.fileno())
                size = file.tell()
            temporary.rename(path)
            self._sync_directory()
        except OSError as error:
            with contextlib.suppress(OSError):
                temporary.unlink()
            consequence = "unless another node has saved it, the cluster starts as it would after a crash"
            _log.warning("state_not_saved", path=str(path), error=error.strerror or str(error), effect=consequence)
        else:
            _log.info("state_saved", path=str(path), bytes=size, ms=(boot_us() - began) // 1000)

    def remove(self) -> None:
        """Delete all files, to free their space. Safety does not depend on that."""
        for path in [*self._directory.glob(f"*{_SUFFIX}"), *self._directory.glob(f"*{_SUFFIX}.new")]:
            with contextlib.suppress(OSError):
                path.unlink()

    def _sync_directory(self) -> None:
        descriptor = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
