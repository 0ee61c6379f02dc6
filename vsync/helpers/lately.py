"""How long ``vsync check`` names what has happened. Times are in µs."""

from __future__ import annotations

LATELY_US = 300_000_000  #: long enough for a monitoring system to see it
