"""How long the slowest tests search. ``THOROUGH=1 .ci/run`` is for a release; it takes twice as long."""

from __future__ import annotations

import os
from typing import TypeVar

__all__ = ["effort"]

Size = TypeVar("Size")


def effort(usual: Size, thorough: Size) -> Size:
    """Return the size of a search: seeds, seconds, or a stride."""
    return thorough if os.environ.get("THOROUGH") else usual
