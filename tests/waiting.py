"""How tests wait: for a condition, with a deadline."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Any

__all__ = ["until"]


def until(condition: Callable[[], Any], what: str = "condition", seconds: float = 90) -> Any:
    """Poll ``condition`` until it holds, and return its value. The pauses grow, so a long wait costs little CPU."""
    began = time.monotonic()
    while not (value := condition()):
        waited = time.monotonic() - began
        assert waited < seconds, f"{what}: not within {seconds} s"
        time.sleep(min(0.002 + waited / 50, 0.05))
    return value
