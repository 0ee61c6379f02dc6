"""Clients of the bus that cache their locks."""

from __future__ import annotations

from typing import Any

from dlm.protocol import idle_page
from dlm.protocol.modes import EX
from tests.dlm.bus import Bus

DEFAULT: dict[str, Any] = {"cache": "private", "fences": 16}
ON_PURPOSE: dict[str, Any] = {"cache": True, "blocking": True, "fences": 16}


def done(bus: Bus, rid: int) -> Any:
    bus.run()
    return bus.result(rid)


def idle(bus: Bus, name: bytes = b"R", mode: int = EX, how: dict[str, Any] = DEFAULT) -> tuple[int, int]:
    """An idle lock of session 1 at node 1: its number and its fence."""
    done(bus, bus.call(1, "unlock", h=bus.lock(1, name, mode)[1]))
    rid, h = bus.lock(1, name, mode, **how)
    fence = done(bus, rid)["fence"]
    bus.end_use(1, h)
    return h, fence


def again(bus: Bus, h: int, use: int = 1) -> bool:
    return idle_page.begin_use(bus.page(1), h, use, bus.now)


def holders(bus: Bus, node: int = 1) -> list[dict[str, Any]]:
    return done(bus, bus.call(node, "show", name=b"R"))["holders"]
