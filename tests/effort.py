"""How long the slowest tests search, and from which seed. ``THOROUGH=1 .ci/run`` is for a release."""

from __future__ import annotations

import hashlib
import os
from functools import cache
from pathlib import Path
from typing import TypeVar

import pytest

__all__ = ["THOROUGH", "effort", "hash_of_source", "source_seed"]

ROOT = Path(__file__).parents[1]
THOROUGH = bool(os.environ.get("THOROUGH"))

Size = TypeVar("Size")


def effort(usual: Size, thorough: Size) -> Size:
    """Return the size of a search: seeds, seconds, or a stride."""
    return thorough if THOROUGH else usual


def source_seed() -> int:
    """Return the number from which seeds and samples derive: ``$TEST_SEED``, or else a hash of the source."""
    chosen = os.environ.get("TEST_SEED", "").strip()
    if chosen and not chosen.isdecimal():
        raise pytest.UsageError(f"TEST_SEED must be a whole number, not {chosen!r}")
    return int(chosen) if chosen else hash_of_source(ROOT)


@cache
def hash_of_source(root: Path) -> int:
    """Hash the product's Python files. So a change of the documentation or of a test draws no other seeds."""
    digest = hashlib.sha256()
    for package in ("vsync", "dlm", "pytest_dlm"):
        for path in sorted((root / package).rglob("[!.]*.py")):
            digest.update(path.read_bytes())
    return int(digest.hexdigest()[:7], 16)
