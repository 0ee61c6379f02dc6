"""Fills a disk."""

from __future__ import annotations

import errno
from pathlib import Path

import pytest


def fill(folder: Path) -> Path:
    """Use up the space with a file."""
    path = folder / "fill"
    with path.open("wb", buffering=0) as file, pytest.raises(OSError, match="No space") as full:
        while True:
            file.write(bytes(4096))
    assert full.value.errno == errno.ENOSPC
    return path
