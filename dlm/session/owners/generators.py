"""Pairs a ``release()`` with its ``acquire()`` when a thread pool runs a generator step by step.

Each step may have another thread and another context. Only the generator's frame stays the same.
"""

from __future__ import annotations

import sys
from inspect import CO_GENERATOR
from types import FrameType

__all__ = ["running_generator"]

_DEPTH = 12  #: enough for the client's own frames and a few wrappers; the whole stack would take too long


def running_generator() -> FrameType | None:
    """Return the frame of the nearest generator among the callers, or ``None``."""
    frame: FrameType | None = sys._getframe(1)
    for _ in range(_DEPTH):
        if frame is None or frame.f_code.co_flags & CO_GENERATOR:
            return frame
        frame = frame.f_back
    return None
