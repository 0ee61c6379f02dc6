"""Tests of the lock manager: in the simulator of ``vsync.testing``, and on real clusters (``storm``).

``python -m dlm.testing --seed 7`` is one simulated run. Reading order: ``simulated_clients``, ``client_requests``,
``random_clients``, ``rules``, ``workload`` (the plug-in that brings them into the simulator).
``programs`` runs the real client there.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from dlm.testing.workload import LockPlugin

__all__ = ["LockPlugin"]


def __getattr__(name: str) -> Any:
    """Import the simulator only when it is used, as it is large."""
    if name == "LockPlugin":
        from dlm.testing.workload import LockPlugin

        return LockPlugin
    raise AttributeError(name)
