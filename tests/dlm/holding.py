"""A client of the bus that holds a lock."""

from __future__ import annotations

from dlm.protocol.modes import EX
from tests.dlm.caching import done


def hold(bus, name=b"R", mode=EX, **args):
    """A lock of session 1 at node 1: its number and its fence."""
    rid, h = bus.lock(1, name, mode, **args)
    return h, done(bus, rid)["fence"]
