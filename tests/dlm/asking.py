"""Questions about locks on the bus."""

from __future__ import annotations

from typing import Any

import msgpack

from tests.dlm.bus import MS, Bus


def answer(bus: Bus, rid: int) -> Any:
    """The reply, as a client reads it."""
    bus.run()
    for _ in range(400):
        if bus.result(rid) is not None:
            return msgpack.unpackb(msgpack.packb(bus.result(rid)))
        bus.advance(10 * MS)
    raise AssertionError("no reply")


def ask(bus: Bus, node: int, /, verb: str = "show", **args: Any) -> Any:
    return answer(bus, bus.call(node, verb, **{"name": b"R", **args}))
