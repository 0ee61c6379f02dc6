"""Tells ``apply`` whether its write is an old one from the log."""

from __future__ import annotations

from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

_is_replay: ContextVar[bool] = ContextVar("vsync-is-replay", default=False)


def is_replay() -> bool:
    """Return whether the running ``apply`` of a :class:`~vsync.Replica` has been given an old write.

    Every start loads a checkpoint, and then passes the writes that follow it to ``apply`` again. A write is old if
    the nodes already had it when this replica first loaded the state, or if this replica has applied it before.
    Writes that the replica has missed while it was disconnected are new. Use the result to skip side effects, such
    as notifications. The change to the state must not depend on it. Outside ``apply``, the result is ``False``.
    """
    return _is_replay.get()


def replay(apply: Callable[[bytes], Any], write: bytes) -> Any:
    """Apply an old write."""
    token = _is_replay.set(True)
    try:
        return apply(write)
    finally:
        _is_replay.reset(token)
