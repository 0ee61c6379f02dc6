"""Requests about lockspaces on the bus."""

from __future__ import annotations

from typing import Any

from tests.dlm.bus import Bus
from vsync.service import Credentials


def done(bus: Bus, node: int, /, verb: str, **args: Any) -> Any:
    """Call and run; the answer."""
    rid = bus.call(node, verb, **args)
    bus.run()
    return bus.result(rid)


def as_user(bus: Bus, node: int, uid: int) -> int:
    """A session of that user; its number."""
    session = 1000 + uid
    bus[node].service.open(session, Credentials(7, uid, uid, "someone"), bus.now)
    return session


def refusals(bus: Bus, node: int) -> list[tuple[str, str, str]]:
    """(code, rule, text) of what this node refuses from now on."""
    said: list[tuple[str, str, str]] = []
    refuse = bus[node].host.refuse

    def listen(session: int, rid: int, code: str, message: str, **more: Any) -> None:
        said.append((code, str(more.get("rule", "")), message))
        refuse(session, rid, code, message, **more)

    bus[node].host.refuse = listen  # type: ignore[method-assign]
    return said
