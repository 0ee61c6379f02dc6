"""How long the slowest tests search. ``THOROUGH=1 .ci/run`` is for a release."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path
from typing import TypeVar

__all__ = ["THOROUGH", "commit_seed", "effort"]

ROOT = Path(__file__).parents[1]
THOROUGH = bool(os.environ.get("THOROUGH"))

Size = TypeVar("Size")


def effort(usual: Size, thorough: Size) -> Size:
    """Return the size of a search: seeds, seconds, or a stride."""
    return thorough if THOROUGH else usual


def commit_seed() -> int:
    """Another start for every commit, the same for everybody who tests it; 0 outside a git checkout."""
    try:
        done = subprocess.run(["git", "rev-parse", "HEAD"], cwd=ROOT, capture_output=True, text=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        return 0
    return int(done.stdout[:7], 16)
