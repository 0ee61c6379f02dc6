"""Parks the locks of raw sessions, and lets their time run out."""

from __future__ import annotations

from typing import Any

from dlm.protocol.modes import EX
from dlm.table.grants.lock import Lock
from tests.dlm.keeping import KEEP_S, KeepStage
from tests.dlm.raw_sessions import Raw, secret
from tests.lab.locks.programs.door import NodeEnd

__all__ = ["dismiss", "overdue", "overdue_lock", "parked_lock", "until_overdue"]


def dismiss(client: Raw) -> None:
    """End a session without a farewell, so that its locks with a ticket are parked."""
    client.end.end_code = "slow"
    NodeEnd._finish(client.end)


def overdue(stage: KeepStage, node: int = 3) -> list[Lock]:
    return list(stage.locks.lockers[node].table.waits.overdue.locks)


def until_overdue(stage: KeepStage, count: int = 1) -> None:
    nodes = [node.id for node in stage.cluster if node.up]
    stage.until(lambda: all(len(overdue(stage, node)) == count for node in nodes), 4 * KEEP_S)


def parked_lock(stage: KeepStage, mode: int = EX, name: bytes = b"r", number: int = 1, **args: Any) -> int:
    """Park a lock with a keep time of a client of node 1. Return its fencing token."""
    client, before = Raw(stage, 1), len(stage.parked())
    if "space" in args:
        client.call("space_open", space=args["space"])
    fence = client.lock(1, name, mode, **args)["fence"]
    assert client.call("keep", h=1, secret=secret(number))["keep_us"]
    dismiss(client)
    stage.until(lambda: len(stage.parked()) > before)
    return fence


def overdue_lock(stage: KeepStage, mode: int = EX, name: bytes = b"r", number: int = 1, **args: Any) -> int:
    """The same for a lock with only a ticket, which is overdue immediately."""
    client, before = Raw(stage, 1), len(overdue(stage))
    if "space" in args:
        client.call("space_open", space=args["space"])
    fence = client.lock(1, name, mode, **args)["fence"]
    assert client.ticket(number=number)["keep_us"] == 0
    dismiss(client)
    until_overdue(stage, before + 1)
    return fence
