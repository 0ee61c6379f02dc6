"""Timers and limits of the tests with real daemons."""

from __future__ import annotations

from importlib.metadata import entry_points

TIMING = {"token": 600, "token_retransmit": 150, "hold": 100, "join": 40, "consensus": 250, "lease": 1000}
INSTALLED = any(point.value == "dlm.plugin:service" for point in entry_points(group="vsync.services"))
LONG_S = 30.0
