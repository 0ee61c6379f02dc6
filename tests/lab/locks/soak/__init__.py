"""Soaks: long runs of a real cluster under load and faults.

``python -m tests.lab.locks.soak --mixed``. Reading order: ``loads`` (what one client does), ``clients`` (a process
with many of them), ``board`` (who waits), ``growth``, ``faults``, ``run`` (all together), ``verdict``, ``command``.
``new_names`` is the other soak, and ``rounds`` its load.
"""

from tests.lab.locks.soak.command import main

__all__ = ["main"]
