"""Conditions and limits of the tests with real daemons."""

from __future__ import annotations

from importlib.metadata import entry_points

INSTALLED = any(point.value == "dlm.plugin:service" for point in entry_points(group="vsync.services"))
LONG_S = 30.0
