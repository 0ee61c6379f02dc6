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
from vsync.helpers.files import read_file
from vsync.helpers.logs import get_logger

_log = get_logger("vsync.node")


class SavedFiles:
    """The files ``SERVICE.saved`` of these services. Other files with that suffix belong to the user."""

    def __init__(self, directory: Path, services: Iterable[str]) -> None:
        self._directory = directory.absolute()
        self._services = tuple(services)

    def names(self) -> list[str]:
        """Return the names that the files can have, including partial ones."""
        return [f"{service}.saved{ending}" for service in self._services for ending in ("", ".new")]

    def read(self) -> dict[str, bytes | UnusableFile]:
        """Return each file by the name of its service, or the reason why it cannot be read."""
        found: dict[str, bytes | UnusableFile] = {}
        for service in self._services:
            try:
                found[service] = read_file(self._directory / f"{service}.saved", _largest_mib())
            except FileNotFoundError:
                pass
            except OSError as error:
                found[service] = UnusableFile(f"cannot be read: {error.strerror or error}")
        return found

    def write(self, service: str, pieces: Iterable[bytes]) -> None:
        """Write a file durably, or log why that has failed. A partial file is removed: the disk may be full."""
        path, began = self._directory / f"{service}.saved", boot_us()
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
        """Delete the files, to free their space. Safety does not depend on that."""
        for name in self.names():
            with contextlib.suppress(OSError):
                (self._directory / name).unlink()

    def _sync_directory(self) -> None:
        descriptor = os.open(self._directory, os.O_RDONLY | os.O_DIRECTORY)
        try:
            os.fsync(descriptor)
        finally:
            os.close(descriptor)


def _largest_mib() -> int:
    """A start holds a file twice. Without this limit, the kernel would kill the node instead of refusing memory."""
    return os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE") // 2 >> 20
